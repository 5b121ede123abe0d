//! `caucus follow lost-writes`: lists the changes of a deposed primary that its successor lacks.

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::BytesMut;
use caucus_api::shard::SourceChange;
use caucus_api::standby::ChangeFrame;
use caucus_http_types::Key;
use caucus_http_types::follow::{FollowPhase, FollowStatus};
use http_body_util::BodyExt as _;
use serde::Serialize;
use serde_json::value::to_raw_value;
use tokio::time::timeout;

use crate::client_args::ClientArgs;
use crate::fatal::Fatal;
use crate::notice;
use crate::output::{OutputFormat, cell, print_bytes};
use crate::request::get;

/// The time after which a stream without progress counts as broken.
const STALL_MAX: Duration = Duration::from_secs(60);

/// A line of the JSON output.
#[derive(Serialize)]
struct LostWrite<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<&'a str>,
    #[serde(flatten)]
    key: Key,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
    revision: u64,
    r#type: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value64: Option<String>,
}

/// Prints each change above the last revision that both clusters share, and warns of the accounts that differ.
pub(super) async fn run(target: &ClientArgs) -> Result<(), Fatal> {
    let endpoints = target.cluster.connect()?;
    let status: FollowStatus = endpoints.send_for(&get("/v1/follow")).await?;
    let phase = &status.phase;
    if *phase != FollowPhase::Deposed {
        return Err(Fatal::failed(format!(
            "this cluster's phase is {phase}: only a former primary that a forced promotion has deposed has lost writes"
        )));
    }
    // Programs replay the standard output, so it has only keys.
    super::print_warnings(&status);
    let (after, until) = (status.diverged_at.unwrap_or(0), status.revision);
    let mut count = 0;
    if after < until {
        let request = get(format!("/v1/standby/changes?after={after}"));
        let body = match endpoints.download(&request).await {
            Err(error) if error.code() == Some("compacted") => return Err(compacted(after)),
            response => response?.into_body(),
        };
        count = print_changes(body, (after, until), target.output).await?;
    }
    notice!("changes above revision {after} that the new primary lacks: {count}");
    Ok(())
}

/// Prints a stream of changes until it has reached `until`, and returns their number.
async fn print_changes(
    mut body: hyper::body::Incoming,
    (after, until): (u64, u64),
    output: OutputFormat,
) -> Result<usize, Fatal> {
    let (mut arrived, mut through, mut count) = (BytesMut::new(), after, 0);
    while through < until {
        let next = timeout(STALL_MAX, next_progress(&mut body, &mut arrived, through)).await;
        let frame = next.unwrap_or_else(|_| Err("a group does not respond".to_owned()));
        let frame = frame.map_err(incomplete)?;
        match frame.failure {
            Some(failure) if failure.is_compacted => return Err(compacted(after)),
            Some(failure) => return Err(incomplete(failure.reason)),
            None => through = through.max(frame.through),
        }
        let lines = frame.changes.iter().map(|change| line(change, output));
        print_bytes(lines.collect::<String>().as_bytes())?;
        count += frame.changes.len();
    }
    Ok(count)
}

/// Returns the next frame that is not a heartbeat.
async fn next_progress(
    body: &mut hyper::body::Incoming,
    arrived: &mut BytesMut,
    through: u64,
) -> Result<ChangeFrame, String> {
    loop {
        while let Some(frame) = ChangeFrame::take(arrived).map_err(|error| error.to_string())? {
            if frame.through > through || !frame.changes.is_empty() || frame.failure.is_some() {
                return Ok(frame);
            }
        }
        let chunk = body.frame().await.ok_or("the node has closed the stream")?;
        let chunk = chunk.map_err(|error| error.to_string())?;
        arrived.extend_from_slice(&chunk.into_data().unwrap_or_default());
    }
}

fn compacted(after: u64) -> Fatal {
    Fatal::failed(format!(
        "the history above revision {after} is compacted, so the lost writes cannot be listed: save this cluster's keys with `caucus backup create`, and compare them with the new primary's"
    ))
}

fn incomplete(why: String) -> Fatal {
    Fatal::failed(format!("the list is incomplete: {why}; repeat the command"))
}

fn line(change: &SourceChange, output: OutputFormat) -> String {
    let (revision, record) = (change.revision, change.record.as_ref());
    let (kind, key) = (record.map_or("delete", |_| "put"), Key::of(&change.key));
    if output == OutputFormat::Table {
        let key = match &key.key {
            Some(key) => cell(&to_raw_value(key).expect("a string serializes")),
            None => key.to_string(),
        };
        return format!("{revision}\t{kind}\t{key}\n");
    }
    let value = record.and_then(|it| std::str::from_utf8(&it.value).ok());
    let binary = record.filter(|_| value.is_none());
    let write = LostWrite {
        content_type: record
            .map(|it| &*it.content_type)
            .filter(|it| !it.is_empty()),
        key,
        lease: record
            .filter(|it| it.lease != 0)
            .map(|it| format!("{:x}", it.lease)),
        revision,
        r#type: kind,
        value,
        value64: binary.map(|it| BASE64_STANDARD.encode(&it.value)),
    };
    output.message(&to_raw_value(&write).expect("the line has only string keys"))
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::Record;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn each_change_is_one_line_and_json_keeps_the_value() {
        let mut change = SourceChange {
            revision: 7,
            key: "/a\n".into(),
            ..SourceChange::default()
        };
        assert_eq!(line(&change, OutputFormat::Table), "7\tdelete\t\"/a\\n\"\n");
        change.record = Some(Record {
            value: vec![0xff].into(),
            ..Record::default()
        });
        let printed = line(&change, OutputFormat::Json);
        assert_eq!(printed.lines().count(), 1);
        let expected = json!({ "revision": 7, "type": "put", "key": "/a\n", "value64": "/w==" });
        assert_eq!(serde_json::from_str::<Value>(&printed).unwrap(), expected);
    }
}
