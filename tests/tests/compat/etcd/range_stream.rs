//! etcd 3.7's `RangeStream`: the merged chunks equal the response of `Range`.

use caucus_etcd_wire::etcdserverpb::kv_client::KvClient;
use caucus_etcd_wire::etcdserverpb::range_request::SortOrder;
use caucus_etcd_wire::etcdserverpb::{RangeRequest, RangeResponse};
use caucus_tests::metrics::Scrape;
use caucus_tests::{DevCluster, Options};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::etcd::requests::{self, range};
use crate::etcd::{node, run};

/// The value size. Two values fill a chunk, and all values span several pages.
const VALUE: usize = 1 << 20;
const KEYS: usize = 12;

fn all() -> RangeRequest {
    range("/stream/", "/stream0")
}

async fn put(client: &mut KvClient<Channel>, key: String, value: Vec<u8>) -> i64 {
    let done = client
        .put(requests::put(&key, value))
        .await
        .expect("a put")
        .into_inner();
    done.header.expect("a header").revision
}

/// Returns the merged response and the number of chunks. Writes a key after each chunk.
async fn streamed(
    client: &mut KvClient<Channel>,
    request: RangeRequest,
) -> Result<(RangeResponse, usize), Status> {
    let mut writer = client.clone();
    let mut pieces = client.range_stream(request).await?.into_inner();
    let mut whole = RangeResponse::default();
    let mut count = 0;
    while let Some(piece) = pieces.message().await? {
        let piece = piece.range_response.expect("a piece");
        assert!(whole.header.is_none(), "only the last chunk has a header");
        count += 1;
        whole.kvs.extend(piece.kvs);
        (whole.header, whole.more, whole.count) = (piece.header, piece.more, piece.count);
        put(&mut writer, "/stream/zz".to_owned(), b"late".to_vec()).await;
    }
    Ok((whole, count))
}

#[test]
fn merged_chunks_equal_the_range_response() {
    let cluster = DevCluster::start(Options::nodes(3));
    run(async {
        let mut client = KvClient::new(node(&cluster, 2));
        let mut last = 0;
        for n in 0..KEYS {
            last = put(&mut client, format!("/stream/{n:02}"), vec![b'v'; VALUE]).await;
        }
        // The full response exceeds this client's message size limit.
        let (whole, pieces) = streamed(&mut client, all()).await.expect("pieces");
        assert!(pieces >= 4, "{pieces}");
        let mut unlimited_client = client.clone().max_decoding_message_size(usize::MAX);
        let then = |request| RangeRequest {
            revision: last,
            ..request
        };
        let expected = unlimited_client.range(then(all())).await.expect("a range");
        let expected = expected.into_inner();
        assert_eq!(whole.kvs, expected.kvs);
        assert_eq!((whole.count, whole.more), (KEYS as i64, false));
        assert!(whole.header.expect("a header").revision >= last);

        for request in [
            RangeRequest { limit: 5, ..all() },
            RangeRequest {
                limit: KEYS as i64,
                ..all()
            },
            RangeRequest {
                keys_only: true,
                ..all()
            },
            RangeRequest {
                count_only: true,
                ..all()
            },
            RangeRequest {
                range_end: "".into(),
                key: "/stream/03".into(),
                ..all()
            },
        ] {
            let request = then(request);
            let (whole, _) = streamed(&mut client, request.clone())
                .await
                .expect("pieces");
            let expected = unlimited_client
                .range(request)
                .await
                .expect("a range")
                .into_inner();
            let summary = |response: RangeResponse| (response.kvs, response.more, response.count);
            assert_eq!(summary(whole), summary(expected));
        }
        refusals(&mut client).await;
    });
    let scrape = Scrape::of(&mut cluster.client(2));
    let served = |call| {
        let labels = [("call", call), ("code", "Ok")];
        scrape.sum("caucus_etcd_requests_total", &labels)
    };
    assert_eq!((served("RangeStream"), served("Range")), (6.0, 6.0));
}

async fn refusals(client: &mut KvClient<Channel>) {
    let descending = RangeRequest {
        sort_order: SortOrder::Descend.into(),
        ..all()
    };
    let filtered = RangeRequest {
        min_mod_revision: 2,
        ..all()
    };
    let future = RangeRequest {
        revision: 1 << 50,
        ..all()
    };
    for (request, code) in [
        (descending, Code::Unimplemented),
        (filtered, Code::Unimplemented),
        (future, Code::OutOfRange),
        (RangeRequest::default(), Code::InvalidArgument),
    ] {
        let refused = streamed(client, request)
            .await
            .expect_err("the request is rejected");
        assert_eq!(refused.code(), code, "{refused}");
    }
}
