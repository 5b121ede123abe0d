use bytes::BytesMut;
use caucus_api::backup::{End, Entry, Kind};
use caucus_api::limits::PAGE_BYTES_MAX;
use caucus_api::shard::{Record, SourceChange};
use caucus_api::standby::{ChangeFailure, ChangeFrame};
use caucus_sdk::{Error, Problem};
use futures::StreamExt as _;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::connection::classify;
use super::decode::{BatchDecoder, PageDecoder};
use super::*;

fn options(url: &str) -> SourceOptions {
    SourceOptions {
        kind: SourceKind::Caucus.into(),
        endpoints: vec![url.to_owned()],
        ..SourceOptions::default()
    }
}

fn frames(all: &[(&[u64], u64)]) -> BytesMut {
    let delete = |&revision: &u64| SourceChange {
        revision,
        ..SourceChange::default()
    };
    let mut stream = BytesMut::new();
    for (revisions, through) in all {
        let changes = revisions.iter().map(delete).collect();
        ChangeFrame::append_changes(changes, *through, &mut stream);
    }
    stream
}

/// Starts a fake primary that responds to each request with the next body, and returns the request lines at its end.
async fn primary(bodies: Vec<BytesMut>) -> (PrimarySource, JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let serving = tokio::spawn(async move {
        let mut requests = Vec::new();
        for body in bodies {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            requests.extend(head.lines().next().map(str::to_owned));
            let status = b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n";
            stream.write_all(status).await.unwrap();
            stream.write_all(&body).await.unwrap();
        }
        requests
    });
    (PrimarySource::new(&options(&url)).unwrap(), serving)
}

#[test]
fn batches_have_whole_revisions_and_make_progress_for_any_chunk_size() {
    let stream = frames(&[
        (&[], 4),
        (&[5, 6], 5),
        (&[6], 5),
        (&[6], 7),
        (&[], 7),
        (&[], 9),
    ]);
    for size in [1, 5, stream.len()] {
        let (mut decoder, mut batches) = (BatchDecoder::new(4), Vec::new());
        for chunk in stream.chunks(size) {
            decoder.arrived.extend_from_slice(chunk);
            while let Some((batch, _)) = decoder.next_batch().unwrap() {
                let revisions = Vec::from_iter(batch.changes.iter().map(|it| it.revision));
                batches.push((revisions, batch.through));
            }
        }
        assert_eq!(batches, [(vec![5], 5), (vec![6, 6, 6], 7), (vec![], 9)]);
    }
}

#[test]
fn a_standby_copies_no_importer() {
    let record = |importer: u64| {
        let mut record = Record::default();
        record.znode.get_or_insert_default().importer = importer;
        record.directory.get_or_insert_default().importer = importer;
        record
    };
    let change = SourceChange {
        revision: 5,
        record: Some(record(7)),
        ..SourceChange::default()
    };
    let mut batches = BatchDecoder::new(4);
    ChangeFrame::append_changes(vec![change], 5, &mut batches.arrived);
    let (batch, _) = batches.next_batch().unwrap().unwrap();
    assert_eq!(batch.changes[0].record, Some(record(0)));

    let item = Item {
        key: "/@zk/t/a".into(),
        record: Some(record(7)),
    };
    let mut pages = PageDecoder::default();
    for kind in [Kind::Key(item), Kind::End(End::default())] {
        Entry::from(kind).append(&mut pages.arrived);
    }
    let (page, _) = pages.next_page().unwrap().unwrap();
    assert_eq!(page[0].record, Some(record(0)));
}

#[tokio::test]
async fn a_stream_of_changes_ends_with_its_cause() {
    let mut compacted = frames(&[(&[], 4)]);
    let last = ChangeFrame {
        failure: Some(ChangeFailure {
            is_compacted: true,
            ..ChangeFailure::default()
        }),
        ..ChangeFrame::default()
    };
    last.append(&mut compacted);
    let (source, _) = primary(vec![compacted, frames(&[(&[5], 4)])]).await;
    let all: Vec<_> = source.changes(4).collect().await;
    assert_eq!(all, [Err(SourceError::Compacted)]);
    let all: Vec<_> = source.changes(4).collect().await;
    assert!(matches!(all[..], [Err(SourceError::Unavailable(_))]));
}

#[tokio::test]
async fn a_broken_copy_resumes_after_its_last_page() {
    let key = |key: &'static str, bytes: usize| {
        let record = Record {
            value: vec![0; bytes].into(),
            ..Record::default()
        };
        Kind::Key(Item {
            key: key.into(),
            record: Some(record),
        })
    };
    let body = |kinds: [Kind; 2]| {
        let mut body = BytesMut::new();
        for kind in kinds {
            Entry::from(kind).append(&mut body);
        }
        body
    };
    let broken = body([key("a", PAGE_BYTES_MAX), key("b", 1)]);
    let rest = body([key("b", 1), Kind::End(End { revision: 7 })]);
    let (source, serving) = primary(vec![broken, rest]).await;
    let pages: Vec<_> = source.read(7, Bytes::new()).collect().await;
    let items = pages.into_iter().flat_map(Result::unwrap);
    assert_eq!(Vec::from_iter(items.map(|item| item.key)), ["a", "b"]);
    let resumed = "GET /v1/standby/keys?revision=7&history_id=&from64=YQA%3D HTTP/1.1";
    assert_eq!(serving.await.unwrap()[1], resumed);
}

fn head_of(id: &str) -> BytesMut {
    let head = PrimaryHead {
        id: id.to_owned(),
        ..PrimaryHead::default()
    };
    head.encode_to_vec()[..].into()
}

fn cluster_at(level: u32) -> BytesMut {
    format!(r#"{{"epoch": 7, "level": {level}}}"#)[..].into()
}

#[tokio::test]
async fn a_source_below_the_floor_is_refused_until_its_upgrade() {
    let floor = FormatLevel::FLOOR.number();
    let bodies = [
        vec![head_of("a-0"), cluster_at(floor - 1)],
        vec![head_of("a-0"), cluster_at(floor)],
        // The level of a supported source is read only once.
        vec![head_of("a-0")],
        // Another cluster has taken the address.
        vec![head_of("b-0"), cluster_at(floor - 2)],
    ];
    let (source, serving) = primary(bodies.concat()).await;
    let refusal = |level: u32| {
        Err(SourceError::Refused(format!(
            "the source is at format level {level}, and a standby requires level {floor}: upgrade the source's nodes, \
             and run `caucus cluster upgrade` there"
        )))
    };
    let accepted = || Ok("a-0".to_owned());
    for expected in [
        refusal(floor - 1),
        accepted(),
        accepted(),
        refusal(floor - 2),
    ] {
        assert_eq!(source.head(1).await.map(|head| head.id), expected);
    }
    assert_eq!(serving.await.unwrap()[1], "GET /v1/cluster HTTP/1.1");
}

#[test]
fn a_restoring_primary_is_not_called_unresponsive() {
    let detail = "a restore or import is unfinished in the source";
    let error = classify(&Error::Refused(Problem {
        code: "unavailable".to_owned(),
        detail: detail.to_owned(),
        retryable: true,
    }));
    assert!(error.to_string().starts_with(detail), "{error}");
}

#[test]
fn errors_name_their_remedy() {
    let error = |code: &str, retryable| {
        classify(&Error::Refused(Problem {
            code: code.to_owned(),
            detail: "why".to_owned(),
            retryable,
        }))
    };
    assert_eq!(error("compacted", false), SourceError::Compacted);
    assert!(matches!(error("busy", true), SourceError::Unavailable(_)));
    for (code, text) in [
        ("not_found", "`caucus cluster upgrade`"),
        ("mixed_versions", "`caucus cluster upgrade`"),
        ("not_signed_in", "`admin`"),
        ("404 Not Found", "not a Caucus cluster"),
        ("invalid_request", "why"),
    ] {
        let refusal = error(code, false);
        assert!(matches!(&refusal, SourceError::Refused(why) if why.contains(text)));
    }
}

#[test]
fn options_that_would_expose_credentials_are_refused() {
    let plaintext = SourceOptions {
        ca: "certificate".into(),
        ..options("127.0.0.1:1")
    };
    for options in [plaintext, options("http://ann:secret@127.0.0.1:1")] {
        let refusal = PrimarySource::new(&options).err();
        assert!(matches!(refusal, Some(SourceError::Refused(why)) if !why.contains("secret")));
    }
}

#[test]
fn the_former_primary_follows_with_the_same_scheme_and_credentials() {
    let with_user = |url: &str| SourceOptions {
        user: "root".to_owned(),
        password: "secret".to_owned(),
        ..options(url)
    };
    let source = PrimarySource::new(&with_user("https://127.0.0.1:1")).unwrap();
    let ticket = Ticket {
        addresses: vec!["127.0.0.1:2".to_owned()],
        ..Ticket::default()
    };
    let expected = with_user("https://127.0.0.1:2");
    assert_eq!(source.reversed_options(&ticket), expected);
}
