//! A primary that stays demoted, because the hand-over of a planned promotion never reaches it.

use std::io;

use caucus_tests::DevCluster;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};

use super::store::EtcdApi;
use super::{await_phase, await_promotable, await_status, new_cluster, run};

const HAND_OVER: &[u8] = b"/hand-over";

/// Starts a proxy that drops the requests of hand-overs, and returns its address. The proxy ends with the runtime.
fn start_proxy(primary: &DevCluster) -> (Runtime, String) {
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("failed to start a runtime");
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"));
    let listener = listener.expect("failed to bind a port");
    let address = listener.local_addr().expect("an address").to_string();
    let target = primary.address(1);
    runtime.spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(forward(client, target.clone()));
        }
    });
    (runtime, address)
}

async fn forward(client: TcpStream, target: String) -> io::Result<()> {
    let (mut requests, mut to_client) = client.into_split();
    let (mut responses, mut to_server) = TcpStream::connect(target).await?.into_split();
    let filtering = async {
        let mut buffer = vec![0; 1 << 16];
        loop {
            let count = requests.read(&mut buffer).await?;
            let bytes = &buffer[..count];
            if count == 0 || bytes.windows(HAND_OVER.len()).any(|it| it == HAND_OVER) {
                return Ok(());
            }
            to_server.write_all(bytes).await?;
        }
    };
    tokio::select! {
        ended = filtering => ended,
        ended = copy(&mut responses, &mut to_client) => ended.map(drop),
    }
}

#[test]
fn a_forced_promotion_of_a_demoted_primary_deposes_its_successor() {
    let [first, second] = [1; 2].map(new_cluster);
    run(&first, "kv put /app/0/before one").succeeds();
    let (_proxy, address) = start_proxy(&first);
    let follow = format!("follow caucus --wait --from http://{address}");
    run(&second, &follow).succeeds();
    await_promotable(&second);
    run(&second, "follow promote --yes").succeeds();
    run(&second, "follow stop").succeeds();
    run(&second, "kv put /app/0/lost two").succeeds();
    await_phase(&first, "demoted");

    run(&first, "follow promote --force --yes").succeeds();
    await_phase(&second, "deposed");
    EtcdApi::at(&second.address(1)).assert_rejects_writes("has replaced this primary");
    run(&first, "kv put /app/0/after three").succeeds();
    await_status(&first, "the end of the hand-over", |it| {
        it["kind"].is_null()
    });
    let lost = run(&second, "follow lost-writes").stdout;
    assert!(
        lost.contains("/app/0/lost") && !lost.contains("/app/0/before"),
        "{lost}"
    );
}
