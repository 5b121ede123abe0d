//! `caucus topic`.

use std::path::PathBuf;

use caucus_sdk::encoded;
use serde_json::value::RawValue;

use super::request::RecipeArgs;
use crate::fatal::Fatal;
use crate::json::{Object, value_of};
use crate::request::{Query, delete, get, post, put};
use crate::text;

/// The maximum number of messages in one publish request.
const MESSAGES_MAX: usize = 1000;

/// The subcommands of `caucus topic`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List all topics, or show the state of one topic.
    List {
        /// The topic name.
        topic: Option<String>,
        /// The cluster and the output format.
        #[command(flatten)]
        target: RecipeArgs,
    },
    /// Publish messages.
    #[command(after_help = "\
Examples:
  caucus topic publish orders '{\"id\": 7, \"total\": 12.50}' --key customer-3
  journalctl -o json -n 100 | caucus topic publish log --lines -")]
    Publish {
        /// The topic name.
        topic: String,
        /// The messages. Each is JSON if it is valid JSON, and text otherwise.
        #[arg(required_unless_present = "lines")]
        messages: Vec<String>,
        /// A file with one message per line, or `-` for standard input. Empty lines are skipped.
        #[arg(long, conflicts_with = "messages")]
        lines: Option<PathBuf>,
        /// The key of the messages.
        #[arg(long, default_value = "")]
        key: String,
        /// The cluster and the output format.
        #[command(flatten)]
        target: RecipeArgs,
    },
    /// Subscribe to a topic and print its messages as they arrive.
    #[command(after_help = "\
Examples:
  caucus topic subscribe orders --from first
  caucus topic subscribe orders --consumer billing --key customer-3")]
    Subscribe {
        /// The topic name.
        topic: String,
        /// The start position: `first`, `last` or an offset.
        #[arg(long, default_value = "last")]
        from: String,
        /// A durable consumer. The subscription starts after its last acknowledged message.
        #[arg(long, conflicts_with = "from")]
        consumer: Option<String>,
        /// The key that messages must have.
        #[arg(long)]
        key: Option<String>,
        /// The cluster and the output format.
        #[command(flatten)]
        target: RecipeArgs,
    },
    /// Set the retention limits of a topic.
    #[command(after_help = "Example:\n  caucus topic keep log --messages 100000 --age 86400")]
    Keep {
        /// The topic name.
        topic: String,
        /// The maximum number of messages to retain.
        #[arg(long, value_name = "N")]
        messages: Option<u64>,
        /// The maximum number of bytes to retain.
        #[arg(long, value_name = "N")]
        bytes: Option<u64>,
        /// The maximum age of retained messages, in seconds.
        #[arg(long, value_name = "SECONDS")]
        age: Option<u64>,
        /// The cluster and the output format.
        #[command(flatten)]
        target: RecipeArgs,
    },
    /// Delete a topic and its consumers.
    Delete {
        /// The topic name.
        topic: String,
        /// The cluster and the output format.
        #[command(flatten)]
        target: RecipeArgs,
    },
    /// List the durable consumers of a topic, or create one.
    #[command(after_help = "Example:\n  caucus topic consumer orders billing --shared")]
    Consumer {
        /// The topic name.
        topic: String,
        /// The name of the consumer to create.
        name: Option<String>,
        /// The start position: `first`, `last` or an offset.
        #[arg(long, default_value = "first")]
        from: String,
        /// Distribute the consumer's messages among the members that fetch them.
        #[arg(long)]
        shared: bool,
        /// The cluster and the output format.
        #[command(flatten)]
        target: RecipeArgs,
    },
    /// Fetch messages as a member of a shared consumer.
    #[command(after_help = "\
Example:
  caucus topic consumer orders billing --shared
  caucus topic fetch orders billing --member worker-1 --count 10
  caucus topic ack orders billing 0 --to 9")]
    Fetch {
        /// The topic name.
        topic: String,
        /// The consumer name.
        name: String,
        /// The member name.
        #[arg(long)]
        member: String,
        /// The maximum number of messages.
        #[arg(long, default_value_t = 1, value_name = "N")]
        count: u64,
        /// The visibility timeout in seconds, after which unacknowledged messages are redelivered.
        #[arg(long, default_value_t = 30.0, value_name = "SECONDS")]
        visible: f64,
        /// The cluster and the output format.
        #[command(flatten)]
        target: RecipeArgs,
    },
    /// Acknowledge messages.
    Ack {
        /// The topic name.
        topic: String,
        /// The consumer name.
        name: String,
        /// The offset to acknowledge.
        offset: u64,
        /// For a shared consumer: the last offset of the range to acknowledge.
        #[arg(long, value_name = "OFFSET")]
        to: Option<u64>,
        /// The cluster and the output format.
        #[command(flatten)]
        target: RecipeArgs,
    },
}

fn at(topic: &str) -> String {
    format!("/v1/topics/{}", encoded(topic))
}

/// Returns the path of a durable consumer.
fn of(topic: &str, name: &str) -> String {
    format!("{}/consumers/{}", at(topic), encoded(name))
}

pub(super) async fn run(command: Command) -> Result<(), Fatal> {
    match command {
        Command::List { topic, target } => {
            let path = topic.map_or_else(|| "/v1/topics".to_owned(), |topic| at(&topic));
            target.send_and_print(get(path)).await
        }
        Command::Publish {
            topic,
            messages,
            lines,
            key,
            target,
        } => publish(&topic, messages, lines, &key, &target).await,
        Command::Subscribe {
            topic,
            from,
            consumer,
            key,
            target,
        } => {
            let path = match consumer {
                Some(name) => Query(format!("{}/subscribe", of(&topic, &name))),
                None => Query(format!("{}/subscribe", at(&topic))).with("from", Some(from)),
            };
            target
                .follow(&path.with("key", key).0, Some("offset"))
                .await
        }
        Command::Keep {
            topic,
            messages,
            bytes,
            age,
            target,
        } => {
            let retention = Object::default()
                .with("messages_max", &messages)
                .with("bytes_max", &bytes)
                .with("age_seconds_max", &age);
            let body = Object::default().with("retention", &retention.end()).end();
            target.send_and_print(put(at(&topic), body)).await
        }
        Command::Delete { topic, target } => target.send_and_print(delete(at(&topic))).await,
        other => consume(other).await,
    }
}

async fn publish(
    topic: &str,
    messages: Vec<String>,
    lines: Option<PathBuf>,
    key: &str,
    target: &RecipeArgs,
) -> Result<(), Fatal> {
    let messages = match lines {
        None => messages,
        Some(file) => {
            let text = text::read(&file)?;
            let lines = text.lines().filter(|line| !line.trim().is_empty());
            lines.map(str::to_owned).collect()
        }
    };
    for some in messages.chunks(MESSAGES_MAX) {
        let message = |text: &String| {
            let message = Object::default().with("key", key);
            message.with("value", &value_of(text)).end()
        };
        let some: Vec<Box<RawValue>> = some.iter().map(message).collect();
        let body = Object::default().with("messages", &some).end();
        let path = format!("{}/messages", at(topic));
        target.change(post(path, body)).await?;
    }
    Ok(())
}

async fn consume(command: Command) -> Result<(), Fatal> {
    match command {
        Command::Consumer {
            topic,
            name: None,
            target,
            ..
        } => {
            let path = format!("{}/consumers", at(&topic));
            target.send_and_print(get(path)).await
        }
        Command::Consumer {
            topic,
            name: Some(name),
            from,
            shared,
            target,
        } => {
            let body = Object::default().with("from", &value_of(&from));
            let body = body.with("shared", &shared).end();
            target.send_and_print(put(of(&topic, &name), body)).await
        }
        Command::Fetch {
            topic,
            name,
            member,
            count,
            visible,
            target,
        } => {
            let body = Object::default().with("member", &member);
            let body = body.with("count", &count).with("visible", &visible).end();
            let request = post(format!("{}/fetch", of(&topic, &name)), body);
            target.send_and_print(request).await
        }
        Command::Ack {
            topic,
            name,
            offset,
            to,
            target,
        } => {
            let body = match to {
                Some(to) => Object::default().with("from", &offset).with("to", &to),
                None => Object::default().with("offset", &offset),
            };
            let request = post(format!("{}/ack", of(&topic, &name)), body.end());
            target.send_and_print(request).await
        }
        Command::List { .. }
        | Command::Publish { .. }
        | Command::Subscribe { .. }
        | Command::Keep { .. }
        | Command::Delete { .. } => Ok(()),
    }
}
