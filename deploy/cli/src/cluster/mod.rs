//! For operators: `caucus cluster`, `node`, `group`, `vnode`, `ring`, `rebalance` and `top`.

mod health;
mod progress;
pub mod rebalance;
pub(crate) mod ring;
pub mod route;
mod table;

use std::time::Duration;

use clap::{Subcommand, ValueEnum};
use hyper::Method;
use serde_json::{Value, json};

use crate::ask::AskArgs;
use crate::endpoints::Ask;
use crate::fatal::Fatal;
use crate::output::Form;

use self::health::Wait;
use self::progress::Progress;
pub use self::ring::{Ring, Vnode};
pub(crate) use self::ring::{ring, vnode};

/// Between two looks at something that takes a while.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Options of `caucus cluster`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// `status`: only what is wrong, and what to do; the exit code is 1 then. `upgrade`: end an upgrade of all nodes.
    #[arg(value_enum)]
    what: Option<Show>,

    /// For `status`.
    #[command(flatten)]
    wait: Wait,

    /// The cluster to ask, and the form of the answer.
    #[command(flatten)]
    target: AskArgs,
}

/// A part of the cluster that `caucus cluster` shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Show {
    /// Whether it is healthy, or what is wrong.
    Status,
    /// Let it use what all of its nodes can do: afterwards none of them can go back to the release before.
    Upgrade,
}

/// `caucus node`.
#[derive(Debug, Subcommand)]
pub enum Node {
    /// All nodes.
    List(AskArgs),
    /// One node, with its replicas.
    Show {
        /// Its number.
        node: u32,
        /// The cluster and the output format.
        #[command(flatten)]
        target: AskArgs,
    },
    /// Check that every group keeps a quorum of up-to-date voters without a node; exit with 1 otherwise.
    SafeToStop {
        /// The node's number.
        node: u32,
        /// The options for waiting.
        #[command(flatten)]
        wait: Wait,
        /// The cluster and the output format.
        #[command(flatten)]
        target: AskArgs,
    },
    /// Take all replicas off a node; it serves on, and gets none.
    Drain {
        /// The node and the options of the change.
        #[command(flatten)]
        change: Change,
        /// Return when it has none.
        #[arg(long)]
        wait: bool,
    },
    /// Let another node take the place of one: its replicas go there.
    Replace {
        /// The node and the options of the change.
        #[command(flatten)]
        change: Change,
        /// The node that gets them.
        #[arg(long)]
        with: u32,
        /// Return when they are there and the old node is no part of the cluster any more.
        #[arg(long)]
        wait: bool,
    },
    /// Let a node that was drained have replicas again.
    Undrain(Change),
    // A clap alias would not appear as a command in the help, where the release compatibility check looks for it.
    /// Alias of `undrain`.
    Add(Change),
    /// Forget a node that has no replicas.
    Remove {
        /// The node and the options of the change.
        #[command(flatten)]
        change: Change,
        /// It is lost for good: its replicas are built on other nodes first.
        #[arg(long)]
        dead: bool,
        /// Return when it is gone.
        #[arg(long)]
        wait: bool,
    },
}

/// A node to change.
#[derive(Debug, clap::Args)]
pub struct Change {
    /// Its number.
    node: u32,
    #[command(flatten)]
    target: AskArgs,
}

/// `caucus group`.
#[derive(Debug, Subcommand)]
pub enum Group {
    /// All data groups.
    List(AskArgs),
    /// One group, with its replicas and how many entries each is behind the leader.
    Show {
        /// Its number.
        group: u32,
        /// The cluster and the output format.
        #[command(flatten)]
        target: AskArgs,
    },
    /// Make another node the leader of a group.
    TransferLeader {
        /// The group's number.
        group: u32,
        /// The node that is to lead. Without it: the best of the others.
        #[arg(long)]
        to: Option<u32>,
        /// The cluster and the output format.
        #[command(flatten)]
        target: AskArgs,
    },
    /// Put a replica of a group on another node.
    MoveReplica {
        /// The group's number; 0: the placement group.
        group: u32,
        /// The node that has it.
        #[arg(long)]
        from: u32,
        /// The node that gets it.
        #[arg(long)]
        to: u32,
        /// Return when it is done.
        #[arg(long)]
        wait: bool,
        /// The cluster and the output format.
        #[command(flatten)]
        target: AskArgs,
    },
    /// Give a group one replica more.
    AddReplica(Replica),
    /// Take a replica off a group that has more than it needs.
    RemoveReplica(Replica),
    /// Add data groups: they get their share of the ring from the others.
    Add {
        /// So many.
        #[arg(long, default_value_t = 1)]
        count: u32,
        /// The cluster and the output format.
        #[command(flatten)]
        target: AskArgs,
    },
    /// Give all vnodes of a group to others, with their keys; when it has none it is gone.
    Remove {
        /// The group's number.
        group: u32,
        /// As long as it isn't gone: it is to have some again.
        #[arg(long)]
        undo: bool,
        /// Return when it is gone.
        #[arg(long, conflicts_with = "undo")]
        wait: bool,
        /// The cluster and the output format.
        #[command(flatten)]
        target: AskArgs,
    },
}

/// A replica that comes or goes.
#[derive(Debug, clap::Args)]
pub struct Replica {
    /// The group's number; 0: the placement group.
    group: u32,
    /// The node that gets or loses it.
    #[arg(long)]
    on: u32,
    /// Return when it is done.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    target: AskArgs,
}

/// Prints what a node knows of the cluster, or only what is wrong.
pub(crate) async fn run(args: Args) -> Result<(), Fatal> {
    match args.what {
        Some(Show::Status) => health::status(&args.target, &args.wait).await,
        _ if args.wait.wait => Err(Fatal {
            code: 2,
            message: "--wait applies only to `caucus cluster status`".to_owned(),
        }),
        Some(Show::Upgrade) => {
            let ask = Ask::new(Method::POST, "/v1/cluster/upgrade".to_owned());
            print_answer(&args.target, &ask.repeatable()).await
        }
        None => print(args.target, "/v1/cluster".to_owned()).await,
    }
}

/// Runs `caucus node`.
pub(crate) async fn node(command: Node) -> Result<(), Fatal> {
    match command {
        Node::List(target) => print(target, "/v1/nodes".to_owned()).await,
        Node::Show { node, target } => print(target, format!("/v1/nodes/{node}")).await,
        Node::SafeToStop { node, wait, target } => health::safe_to_stop(node, &target, &wait).await,
        Node::Drain { change, wait } => {
            change.make(Method::POST, "/drain").await?;
            match wait {
                true => change.emptied().await,
                false => Ok(()),
            }
        }
        Node::Replace { change, with, wait } => {
            let ask = change.ask(Method::POST, "/replace");
            let ask = ask.body(json!({ "with": with }).to_string());
            print_answer(&change.target, &ask.repeatable()).await?;
            if !wait {
                return Ok(());
            }
            change.emptied().await?;
            change.make(Method::DELETE, "").await
        }
        Node::Undrain(change) | Node::Add(change) => change.make(Method::POST, "/add").await,
        Node::Remove { change, dead, wait } => {
            let how = if dead { "?dead" } else { "" };
            change.make(Method::DELETE, how).await?;
            if !dead || !wait {
                return Ok(());
            }
            // It was drained, if it had replicas: then the same removes it now.
            change.emptied().await?;
            change.make(Method::DELETE, how).await
        }
    }
}

impl Change {
    fn ask(&self, method: Method, how: &str) -> Ask {
        Ask::new(method, format!("/v1/nodes/{}{how}", self.node))
    }

    async fn make(&self, method: Method, how: &str) -> Result<(), Fatal> {
        print_answer(&self.target, &self.ask(method, how).repeatable()).await
    }

    /// Returns when the node has no replicas, or isn't there any more.
    async fn emptied(&self) -> Result<(), Fatal> {
        let left = |nodes: &Value| {
            let mut nodes = nodes.as_array().into_iter().flatten();
            let found = nodes.find(|node| node["node"] == json!(self.node));
            found.map_or(0, |node| {
                let in_placement = node["in_placement"] == json!(true);
                node["replicas"].as_u64().unwrap_or(0) + u64::from(in_placement)
            })
        };
        wait_for("replicas", &self.target, "/v1/nodes", left).await
    }
}

/// Looks again and again until none of `what` are `left` that have to go somewhere, and shows that on a terminal.
async fn wait_for(
    what: &'static str,
    target: &AskArgs,
    path: &str,
    left: impl Fn(&Value) -> u64,
) -> Result<(), Fatal> {
    let endpoints = target.cluster.connect()?;
    let mut progress = Progress::of(what);
    loop {
        match endpoints.send_for_json(&get(path.to_owned())).await {
            Ok(shown) => match left(&shown) {
                0 => return Ok(()),
                left => progress.show(left),
            },
            Err(error) if error.is_retryable() => {}
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Runs `caucus group`.
pub(crate) async fn group(command: Group) -> Result<(), Fatal> {
    match command {
        Group::List(target) => print(target, "/v1/groups".to_owned()).await,
        Group::Show { group, target } => print(target, format!("/v1/groups/{group}")).await,
        Group::TransferLeader { group, to, target } => {
            let path = format!("/v1/groups/{group}/transfer-leader");
            let body = to.map_or_else(|| json!({}), |to| json!({ "to": to }));
            let ask = Ask::new(Method::POST, path).body(body.to_string());
            print_answer(&target, &ask.repeatable()).await
        }
        Group::MoveReplica {
            group,
            from,
            to,
            wait,
            target,
        } => {
            let wanted = json!({ "from": from, "to": to });
            change_replicas(&target, group, &wanted, wait).await
        }
        Group::Add { count, target } => {
            let ask = Ask::new(Method::POST, "/v1/groups".to_owned());
            // Twice would be twice as many.
            print_answer(&target, &ask.body(json!({ "count": count }).to_string())).await
        }
        Group::Remove {
            group,
            undo,
            wait,
            target,
        } => {
            let how = if undo { "?undo" } else { "" };
            let ask = Ask::new(Method::DELETE, format!("/v1/groups/{group}{how}"));
            print_answer(&target, &ask.repeatable()).await?;
            match wait {
                true => ring::emptied(&target, group).await,
                false => Ok(()),
            }
        }
        Group::AddReplica(asked) => asked.change("to").await,
        Group::RemoveReplica(asked) => asked.change("from").await,
    }
}

impl Replica {
    async fn change(&self, what: &str) -> Result<(), Fatal> {
        let wanted = Value::from_iter([(what.to_owned(), json!(self.on))]);
        change_replicas(&self.target, self.group, &wanted, self.wait).await
    }
}

/// `wanted`: the node that a replica goes `to`, and the one that it comes `from`.
async fn change_replicas(
    target: &AskArgs,
    group: u32,
    wanted: &Value,
    wait: bool,
) -> Result<(), Fatal> {
    let path = format!("/v1/groups/{group}/move-replica");
    let ask = Ask::new(Method::POST, path).body(wanted.to_string());
    print_answer(target, &ask.repeatable()).await?;
    if !wait {
        return Ok(());
    }
    // The node that answers may not have heard of the change yet.
    let left = |group: &Value| {
        let replicas = group["replicas"].as_array();
        let is_on = |node: &Value| {
            let mut replicas = replicas.into_iter().flatten();
            replicas.any(|replica| replica["node"] == *node)
        };
        let has_come = wanted.get("to").is_none_or(is_on);
        let has_gone = wanted.get("from").is_none_or(|from| !is_on(from));
        u64::from(!(group["change"].is_null() && has_come && has_gone))
    };
    wait_for("replicas", target, &format!("/v1/groups/{group}"), left).await
}

async fn print(target: AskArgs, path: String) -> Result<(), Fatal> {
    print_answer(&target, &get(path)).await
}

async fn print_answer(target: &AskArgs, asked: &Ask) -> Result<(), Fatal> {
    show(ask(target, asked).await?, target.output)
}

async fn ask(target: &AskArgs, asked: &Ask) -> Result<Value, Fatal> {
    let endpoints = target.cluster.connect()?;
    Ok(endpoints.send_for_json(asked).await?)
}

fn get(path: String) -> Ask {
    Ask::new(Method::GET, path)
}

fn show(mut answer: Value, form: Form) -> Result<(), Fatal> {
    match form {
        Form::Table => table::shorten(&mut answer),
        Form::Json | Form::Yaml => {}
    }
    form.print(&answer)
}
