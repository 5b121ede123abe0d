//! Permissions on a prefix, for users and roles with related names.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::Put;
use caucus_api::txn::TxnBuilder;
use caucus_planted::NameProfile;
use caucus_router::Reason;
use serde_json::json;
use tokio::time::Instant;

use super::{NamesFixture, encoded, escaped};
use crate::disconnects::socket::peer;

#[tokio::test(start_paused = true)]
async fn a_permission_covers_exactly_the_keys_with_its_prefix() {
    let fixture = NamesFixture::start().await;
    let (accessor, deadline) = (&fixture.node.accessor, || {
        Instant::now() + Duration::from_secs(10)
    });
    let (users, keys) = (
        NameProfile::ACCOUNT.texts(1, 10),
        NameProfile::KEY.names(3, 16),
    );
    for (user, prefix) in users.iter().zip(&keys) {
        let role = json!({"permissions": [{"prefix64": encoded(prefix), "access": "readwrite"}]});
        let name = escaped(user);
        fixture.call(&format!("PUT /v1/roles/{name}"), role).await;
        fixture
            .call(&format!("PUT /v1/users/{name}"), json!({"roles": [user]}))
            .await;
    }
    fixture
        .call("PUT /v1/users/root", json!({"roles": ["root"]}))
        .await;
    accessor.guard(deadline()).await.unwrap();
    for (user, prefix) in users.iter().zip(&keys) {
        let mut client = peer(([127, 0, 0, 1], 0).into());
        client.certificate = Some(user.as_str().into());
        let admitted = accessor.admit(&Default::default(), &client).await.unwrap();
        for key in keys.iter().cloned().map(Bytes::from) {
            for txn in [
                TxnBuilder::new().put(&key, Put::default()),
                TxnBuilder::new().read(&key),
                TxnBuilder::new().remove_below(&key),
            ] {
                let result = admitted.execute(txn, None, deadline()).await;
                let is_correct = match &result {
                    Ok(_) => key.starts_with(prefix),
                    Err(error) => {
                        matches!(error.reason, Reason::Denied(_)) && !key.starts_with(prefix)
                    }
                };
                assert!(is_correct, "{user} on {key:?}: {result:?}");
            }
        }
    }
}
