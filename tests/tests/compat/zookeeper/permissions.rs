//! With authentication enabled, a client authenticates with `addauth` and has the permissions of its roles.

use caucus_tests::process::run_at;
use caucus_tests::{DevCluster, Options};
use caucus_zookeeper::client::Client;
use caucus_zookeeper::{Code, Request, ZkResponse};

use crate::zookeeper::calls::{call, create, read};
use crate::zookeeper::script::show;
use crate::zookeeper::{SESSION_MS, address, run};

#[test]
fn client_has_the_permissions_of_its_user() {
    let cluster = DevCluster::start(Options::nodes(1));
    let endpoints = cluster.endpoints();
    for args in [
        "user set root --roles root --new-password secret",
        "auth enable",
        "--user root:secret role set app --readwrite /@zk/main/app",
        "--user root:secret user set ann --roles app --new-password secret",
    ] {
        run_at(&endpoints, args).succeeds();
    }
    run(async {
        let here = address(&cluster, 1);
        let mut client = Client::open(&here, SESSION_MS).await.expect("a session");
        let client = &mut client;
        let read = || Request::GetData(read("/app"));
        assert_eq!(call(client, read()).await, Err(Code::NoAuth));
        assert_eq!(call(client, create("/app", 0)).await, Err(Code::NoAuth));
        assert_eq!(
            call(client, show("ann:secret")).await,
            Ok(ZkResponse::Empty)
        );
        let made = call(client, create("/app", 0)).await;
        assert_eq!(made, Ok(ZkResponse::Path("/app".to_owned())));
        assert!(call(client, read()).await.is_ok());
        assert_eq!(call(client, create("/other", 0)).await, Err(Code::NoAuth));
        assert_eq!(call(client, Request::Close).await, Ok(ZkResponse::Empty));
    });
}
