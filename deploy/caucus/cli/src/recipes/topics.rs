//! `caucus topic`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use caucus_api::limits::REQUEST_BYTES_MAX;
use caucus_http_types::Json;
use caucus_http_types::topics::{
    ConsumerAck, ConsumerFetch, ConsumerMake, Retention, TopicMessage, TopicPublish, TopicSet,
};
use caucus_sdk::{TopicStream, encoded};
use hyper::header::HeaderName;
use serde_json::value::RawValue;

use super::request::RecipeArgs;
use crate::fatal::Fatal;
use crate::json::{checked_value_of, value_of};
use crate::request::{body, check_size, delete, get, post, put};
use crate::stdout::has_reader;
use crate::stream::Message;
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
    },
    /// Publish messages.
    #[command(after_help = "\
Examples:
  caucus topic publish orders '{\"id\": 7, \"total\": 12.50}' --key customer-3
  journalctl -o json -n 100 | caucus topic publish log --lines -")]
    Publish(PublishArgs),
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
    },
    /// Set the retention limits of a topic. An omitted limit is removed.
    #[command(after_help = "Example:\n  caucus topic keep log --messages 100000 --age 1d")]
    Keep {
        /// The topic name.
        topic: String,
        #[command(flatten)]
        retention: RetentionArgs,
    },
    /// Delete a topic and its consumers.
    Delete {
        /// The topic name.
        topic: String,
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
        count: usize,
        /// The visibility timeout, after which unacknowledged messages are redelivered.
        #[arg(long, default_value = "30s", value_name = "DURATION", value_parser = crate::times::duration)]
        visible: Duration,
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
        /// The generation of the messages. The command fails if the topic has been recreated since.
        #[arg(long, value_name = "N")]
        generation: Option<u64>,
    },
}

#[derive(Debug, clap::Args)]
pub struct PublishArgs {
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
}

#[derive(Debug, clap::Args)]
pub struct RetentionArgs {
    /// The maximum number of messages to retain.
    #[arg(long = "messages", value_name = "N")]
    messages_max: Option<u64>,
    /// The maximum number of bytes to retain.
    #[arg(long = "bytes", value_name = "N")]
    bytes_max: Option<u64>,
    /// The maximum age of retained messages.
    #[arg(long = "age", value_name = "DURATION", value_parser = crate::times::seconds)]
    age_seconds_max: Option<u64>,
}

impl From<RetentionArgs> for TopicSet {
    fn from(args: RetentionArgs) -> TopicSet {
        let retention = Retention {
            messages_max: args.messages_max,
            bytes_max: args.bytes_max,
            age_seconds_max: args.age_seconds_max,
        };
        TopicSet { retention }
    }
}

fn at(topic: &str) -> String {
    format!("/v1/topics/{}", encoded(topic))
}

/// Returns the path of a durable consumer.
fn of(topic: &str, name: &str) -> String {
    format!("{}/consumers/{}", at(topic), encoded(name))
}

pub(super) async fn run(command: Command, target: &RecipeArgs) -> Result<(), Fatal> {
    let request = match command {
        Command::List { topic: None } => get("/v1/topics"),
        Command::List { topic: Some(topic) } => get(at(&topic)),
        Command::Publish(args) => return publish(args, target).await,
        Command::Subscribe {
            topic,
            from,
            consumer,
            key,
        } => return subscribe(&topic, &from, consumer, key.as_deref(), target).await,
        Command::Keep { topic, retention } => {
            let request = put(at(&topic), body(&TopicSet::from(retention)));
            return target.change(request.with_replaceable_key()).await;
        }
        Command::Delete { topic } => return target.change_destructively(delete(at(&topic))).await,
        Command::Consumer {
            topic,
            name,
            from,
            shared,
        } => match name {
            Some(name) => return create_consumer(of(&topic, &name), &from, shared, target).await,
            None => get(format!("{}/consumers", at(&topic))),
        },
        Command::Fetch {
            topic,
            name,
            member,
            count,
            visible,
        } => {
            let fetch = ConsumerFetch {
                member,
                count: Some(count),
                visible: Some(visible.as_secs_f64()),
                wait: 0.0,
            };
            post(format!("{}/fetch", of(&topic, &name)), body(&fetch)).repeatable()
        }
        Command::Ack {
            topic,
            name,
            offset,
            to,
            generation,
        } => {
            let (from, offset) = (to.map(|_| offset), to.is_none().then_some(offset));
            let ack = ConsumerAck { offset, from, to };
            let header = HeaderName::from_static("caucus-generation");
            post(format!("{}/ack", of(&topic, &name)), body(&ack))
                .header(header, &generation.unwrap_or(0).to_string())?
                .repeatable()
        }
    };
    target.send_and_print(request).await
}

async fn create_consumer(
    path: String,
    from: &str,
    shared: bool,
    target: &RecipeArgs,
) -> Result<(), Fatal> {
    let from = Json(Some(value_of(from)));
    let request = put(path.clone(), body(&ConsumerMake { from, shared }));
    let request = request.with_replaceable_key();
    match target.cluster.client()?.once_for_text(request).await {
        Err(error) if error.may_be_own_effect("exists") => target.send_and_print(get(path)).await,
        response => target.output.print(&response?),
    }
}

async fn subscribe(
    topic: &str,
    from: &str,
    consumer: Option<String>,
    key: Option<&str>,
    target: &RecipeArgs,
) -> Result<(), Fatal> {
    let endpoints = Arc::new(target.cluster.connect()?);
    let mut stream = match consumer {
        Some(name) => TopicStream::consume(endpoints, topic, &name, key),
        None => TopicStream::subscribe(endpoints, topic, from, key).await?,
    };
    loop {
        let message = Message::read(&stream.next_line().await?)?;
        if !has_reader(target.output.print_message(&message.text))? {
            return Ok(());
        }
    }
}

async fn publish(args: PublishArgs, target: &RecipeArgs) -> Result<(), Fatal> {
    let messages = match args.lines {
        None => args.messages,
        Some(file) => {
            let mut text = text::read(&file)?;
            if !text.contains('\n') {
                text = text.replace('\r', "\n");
            }
            let lines = text.lines().filter(|line| !line.trim().is_empty());
            lines.map(str::to_owned).collect()
        }
    };
    let values: Result<Vec<_>, _> = messages.iter().map(|text| checked_value_of(text)).collect();
    let values = values.map_err(Fatal::setup)?;
    for batch in batches(&args.key, &values)? {
        let path = format!("{}/messages", at(&args.topic));
        target.change(post(path, body(&batch))).await?;
    }
    Ok(())
}

/// Divides messages into batches that each fit a request.
fn batches<'a>(key: &str, values: &'a [Box<RawValue>]) -> Result<Vec<TopicPublish<'a>>, Fatal> {
    let frame_bytes = body(&TopicPublish { messages: vec![] }).len();
    let (mut batches, mut bytes) = (Vec::<TopicPublish<'a>>::new(), 0);
    for (index, value) in values.iter().enumerate() {
        let message = TopicMessage {
            key: key.to_owned(),
            value: Some(value),
            ..TopicMessage::default()
        };
        let length = body(&message).len();
        check_size(&format!("message {}", index + 1), frame_bytes + length)?;
        bytes += ",".len() + length;
        match batches.last_mut() {
            Some(batch) if batch.messages.len() < MESSAGES_MAX && bytes <= REQUEST_BYTES_MAX => {
                batch.messages.push(message)
            }
            _ => {
                let messages = vec![message];
                batches.push(TopicPublish { messages });
                bytes = frame_bytes + length;
            }
        }
    }
    Ok(batches)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_are_limited_by_count_and_size() {
        let lengths = |count: usize, bytes: usize| {
            let messages = vec![value_of(&"a".repeat(bytes)); count];
            let lengths = batches("", &messages)?
                .into_iter()
                .map(|it| it.messages.len());
            Ok::<Vec<_>, Fatal>(lengths.collect())
        };
        assert_eq!(lengths(1001, 1).unwrap(), [1000, 1]);
        assert_eq!(lengths(4, 500_000).unwrap(), [3, 1]);
        assert!(
            lengths(1, 2 << 20)
                .unwrap_err()
                .message
                .contains("message 1")
        );
    }
}
