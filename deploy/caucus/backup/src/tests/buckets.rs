//! Behaviours of S3, against a mock on the loopback interface.

use std::collections::BTreeSet;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::*;

/// The number of entries in a page of a listing.
const PAGE: usize = 2;
const MODIFIED: &str = "2026-01-01T00:00:00Z";

#[derive(Default)]
struct MockBucket {
    objects: BTreeMap<String, Vec<u8>>,
    /// Whether a put needs a checksum header. A bucket without Object Lock rejects that header.
    has_object_lock: bool,
    /// Whether a conditional put is stored, but answered with an error.
    loses_responses: bool,
    /// Whether a conditional put is an error, so that the client must disable it.
    rejects_conditions: bool,
}

/// Decodes the characters that the keys of these tests have.
fn decoded(text: &str) -> String {
    text.replace("%2F", "/")
}

impl MockBucket {
    fn respond(&mut self, head: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        let mut words = head.split(' ');
        let (method, target) = (words.next().unwrap(), words.next().unwrap());
        if let Some((_, query)) = target.split_once('?') {
            return (200, self.list(query).into());
        }
        let key = target.strip_prefix("/bucket/").unwrap().to_owned();
        match (method, self.objects.get(&key)) {
            ("PUT", _) => self.put(key, head, body),
            ("GET", Some(object)) => (200, object.clone()),
            ("DELETE", _) => {
                self.objects.remove(&key);
                (204, Vec::new())
            }
            _ => (404, Vec::new()),
        }
    }

    fn put(&mut self, key: String, head: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        let is_conditional = head.contains("\nif-none-match:");
        match (
            self.has_object_lock,
            head.contains("\nx-amz-checksum-sha256:"),
        ) {
            (true, false) => {
                let why =
                    "<Message>Object Lock needs a Content-MD5 or x-amz-checksum- header</Message>";
                return (400, why.into());
            }
            (false, true) => return (400, "<Message>unknown header</Message>".into()),
            (true, true) | (false, false) => {}
        }
        if is_conditional && self.rejects_conditions {
            return (400, Vec::new());
        }
        if is_conditional && self.objects.contains_key(&key) {
            return (412, Vec::new());
        }
        self.objects.insert(key, body);
        match is_conditional && self.loses_responses {
            true => (500, Vec::new()),
            false => (200, Vec::new()),
        }
    }

    fn list(&self, query: &str) -> String {
        let parameter = |name: &str| query.split('&').find_map(|pair| pair.strip_prefix(name));
        let prefix = decoded(parameter("prefix=").unwrap_or_default());
        let start = parameter("continuation-token=").map_or(0, |token| token.parse().unwrap());
        let rests = self
            .objects
            .keys()
            .filter_map(|key| key.strip_prefix(&prefix));
        let names: BTreeSet<&str> = rests
            .map(|rest| rest.split_inclusive('/').next().unwrap_or_default())
            .collect();
        let entry = |name: &&str| match name.ends_with('/') {
            true => format!("<CommonPrefixes><Prefix>{prefix}{name}</Prefix></CommonPrefixes>"),
            false => format!(
                "<Contents><Key>{prefix}{name}</Key><Size>1</Size><LastModified>{MODIFIED}</LastModified></Contents>"
            ),
        };
        let mut page: String = names.iter().skip(start).take(PAGE).map(entry).collect();
        let next = start + PAGE;
        if next < names.len() {
            page += &format!("<NextContinuationToken>{next}</NextContinuationToken>");
        }
        format!("<ListBucketResult>{page}</ListBucketResult>")
    }
}

/// Serves the one request of a connection.
async fn serve(connection: TcpStream, bucket: Arc<Mutex<MockBucket>>) {
    let (mut connection, mut head) = (BufReader::new(connection), String::new());
    while !head.ends_with("\r\n\r\n") {
        if connection.read_line(&mut head).await.unwrap() == 0 {
            return;
        }
    }
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    connection.read_exact(&mut body).await.unwrap();
    let (status, body) = bucket.lock().unwrap().respond(&head, body);
    let head = format!(
        "HTTP/1.1 {status} Mock\r\nconnection: close\r\netag: \"1\"\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    let response = [head.as_bytes(), &body].concat();
    connection.write_all(&response).await.unwrap();
}

/// Takes backups in the bucket, restores the last one and deletes the first one.
async fn use_as_destination(bucket: MockBucket) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let conditions = if bucket.rejects_conditions {
        "disabled"
    } else {
        "etag"
    };
    let bucket = Arc::new(Mutex::new(bucket));
    let served = bucket.clone();
    tokio::spawn(async move {
        while let Ok((connection, _)) = listener.accept().await {
            tokio::spawn(serve(connection, served.clone()));
        }
    });
    let variables = [
        ("AWS_ACCESS_KEY_ID", "user"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_ENDPOINT", &*endpoint),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_CONDITIONAL_PUT", conditions),
        ("AWS_DISABLE_BULK_DELETE", "true"),
    ];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let place = Destination::open_with("s3://bucket/saved", variables).unwrap();

    let (mut store, options) = (FakeStore::default(), backup_options(false, None));
    let first = advance(&place, &mut store, &options).await;
    for _ in 0..PAGE {
        let next = advance(&place, &mut store, &options).await;
        assert_eq!(next.kind, Kind::Changes);
    }
    let latest = restored(&place, RestorePoint::Latest, None).await;
    assert_eq!(latest.unwrap(), store.at(store.revision()));
    place.remove(&first.id).await.unwrap();
    let objects = &bucket.lock().unwrap().objects;
    let mut left = objects.keys().filter(|key| key.contains(&first.id));
    assert!(left.all(|key| key.ends_with("note.txt")));
}

#[tokio::test]
async fn a_bucket_with_object_lock_receives_checksums() {
    let bucket = MockBucket {
        has_object_lock: true,
        ..MockBucket::default()
    };
    use_as_destination(bucket).await;
}

#[tokio::test]
async fn a_bucket_without_conditional_puts_is_a_valid_destination() {
    let bucket = MockBucket {
        rejects_conditions: true,
        ..MockBucket::default()
    };
    use_as_destination(bucket).await;
}

#[tokio::test]
async fn a_writer_recognizes_its_own_claim_after_a_retry() {
    // The claim of an abandoned backup leads to a second conditional put.
    let abandoned = br#"{"writer":"other","alive_ms":0,"begun":null}"#;
    let bucket = MockBucket {
        objects: [(format!("saved/{}", claim::FILE), abandoned.to_vec())].into(),
        loses_responses: true,
        ..MockBucket::default()
    };
    use_as_destination(bucket).await;
}

#[tokio::test]
async fn foreign_keys_that_are_not_valid_paths_are_ignored() {
    let foreign = [
        "saved//note.txt",
        "saved/../note.txt",
        "saved/00000000000000000001-full-c//note.txt",
    ];
    let bucket = MockBucket {
        objects: foreign.map(|key| (key.to_owned(), Vec::new())).into(),
        ..MockBucket::default()
    };
    use_as_destination(bucket).await;
}
