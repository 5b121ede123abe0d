//! An enum number that the API does not define is an error, never the enum's first value.

use caucus_etcd_wire::etcdserverpb::auth_client::AuthClient;
use caucus_etcd_wire::etcdserverpb::{AuthRoleGrantPermissionRequest, Permission};
use caucus_tests::{DevCluster, Options};
use serde_json::json;

use crate::etcd::{node, run};

#[test]
fn an_unknown_permission_type_grants_nothing() {
    let cluster = DevCluster::start(Options::nodes(1));
    cluster.client(1).put("/v1/roles/app", &json!({})).done();
    let request = AuthRoleGrantPermissionRequest {
        name: "app".to_owned(),
        perm: Some(Permission {
            perm_type: 9,
            key: "a".into(),
            ..Permission::default()
        }),
    };
    let granted = run(async {
        AuthClient::new(node(&cluster, 1))
            .role_grant_permission(request)
            .await
    });
    assert_eq!(
        granted.expect_err("a refusal").code(),
        tonic::Code::InvalidArgument
    );
}
