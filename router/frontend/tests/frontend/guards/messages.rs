//! Encodes the requests of the table.

use bytes::{Bytes, BytesMut};
use caucus_api::backup::{ClusterMetadata, Entry, Kind, Lease};
use caucus_api::shard::{Item, Record};
use caucus_etcd_wire::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use caucus_zookeeper_wire::{self as zk, Request};
use http_body_util::Full;

use crate::disconnects::grpc::call;

pub(super) fn http(method: &str, target: &str, text: &str) -> http::Request<Full<Bytes>> {
    let mut body = BytesMut::new();
    match text.strip_prefix("backup:") {
        Some("metadata") => ClusterMetadata::default().append(&mut body),
        Some("oversized") => {
            let record = Some(Record {
                content_type: "x".repeat(2 << 20),
                ..Record::default()
            });
            let key = Bytes::from("/@zk/t/a");
            Entry::from(Kind::Key(Item { key, record })).append(&mut body);
        }
        Some("lease-then-failure") => {
            let (id, ttl_s, owner) = (7, 600, String::new());
            Entry::from(Kind::Lease(Lease { id, ttl_s, owner })).append(&mut body);
            Entry::from(Kind::Failed("x".to_owned())).append(&mut body);
        }
        Some(key) => {
            let (key, record) = (Bytes::from(key.to_owned()), Some(Default::default()));
            Entry::from(Kind::Key(Item { key, record })).append(&mut body);
        }
        None => body.extend_from_slice(text.as_bytes()),
    }
    let mut request = http::Request::builder()
        .method(method)
        .uri(format!("http://localhost{target}"))
        .header("content-type", "application/json");
    // The URI omits the fragment.
    if let Some((_, key)) = target.split_once('#') {
        request = request.header("idempotency-key", key);
    }
    request.body(Full::new(body.freeze())).unwrap()
}

pub(super) fn grpc(method: &str, json: &str) -> http::Request<Full<Bytes>> {
    let (service, name) = method.split_once('/').unwrap();
    let package = match service {
        "Lock" => "v3lockpb",
        "Election" => "v3electionpb",
        "Health" => "grpc.health.v1",
        _ => "etcdserverpb",
    };
    let path = format!("{package}.{method}");
    macro_rules! encode {
        ($($names:pat => $message:ty,)*) => {
            match name {
                _ if json == "{}" => call(&path, &()),
                $($names => call(&path, &serde_json::from_str::<$message>(json).expect(json)),)*
                _ => panic!("`{method}` has no message type here"),
            }
        };
    }
    encode! {
        "Range" | "RangeStream" => pb::RangeRequest,
        "Put" => pb::PutRequest,
        "DeleteRange" => pb::DeleteRangeRequest,
        "Txn" => pb::TxnRequest,
        "Compact" => pb::CompactionRequest,
        "Watch" => pb::WatchRequest,
        "LeaseGrant" => pb::LeaseGrantRequest,
        "LeaseRevoke" => pb::LeaseRevokeRequest,
        "LeaseKeepAlive" => pb::LeaseKeepAliveRequest,
        "LeaseTimeToLive" => pb::LeaseTimeToLiveRequest,
        "MemberRemove" => pb::MemberRemoveRequest,
        "Alarm" => pb::AlarmRequest,
        "MoveLeader" => pb::MoveLeaderRequest,
        "Downgrade" => pb::DowngradeRequest,
        "Authenticate" => pb::AuthenticateRequest,
        "UserAdd" => pb::AuthUserAddRequest,
        "UserGet" => pb::AuthUserGetRequest,
        "UserDelete" => pb::AuthUserDeleteRequest,
        "UserChangePassword" => pb::AuthUserChangePasswordRequest,
        "UserGrantRole" => pb::AuthUserGrantRoleRequest,
        "UserRevokeRole" => pb::AuthUserRevokeRoleRequest,
        "RoleAdd" => pb::AuthRoleAddRequest,
        "RoleGet" => pb::AuthRoleGetRequest,
        "RoleDelete" => pb::AuthRoleDeleteRequest,
        "RoleGrantPermission" => pb::AuthRoleGrantPermissionRequest,
        "RoleRevokePermission" => pb::AuthRoleRevokePermissionRequest,
        "Lock" => lock::LockRequest,
        "Unlock" => lock::UnlockRequest,
        "Campaign" => election::CampaignRequest,
        "Proclaim" => election::ProclaimRequest,
        "Leader" | "Observe" => election::LeaderRequest,
        "Resign" => election::ResignRequest,
    }
}

/// Returns a pipeline. Reads set watches, `create2` is sequential, and `setACL` excludes every client of the test.
pub(super) fn zookeeper(names: &str, path: &str) -> Vec<Request> {
    let request = |name| {
        znode_write(name, path.to_owned()).unwrap_or_else(|| other_request(name, path.to_owned()))
    };
    names.split(',').map(request).collect()
}

fn acl(scheme: &str, id: &str) -> Vec<zk::Acl> {
    vec![zk::Acl {
        permissions: 31,
        scheme: scheme.to_owned(),
        id: id.to_owned(),
    }]
}

fn znode_write(name: &str, path: String) -> Option<Request> {
    let create = |path, flags| zk::Create {
        path,
        data: Some("SECRET".into()),
        acl: acl("world", "anyone"),
        flags,
    };
    let (version, data) = (-1, Some(Bytes::from("a longer value")));
    Some(match name {
        "create" => Request::Create(create(path, 0)),
        "create2" => Request::Create2(create(path, 2)),
        "createContainer" => Request::CreateContainer(create(path, 4)),
        "createTTL" => Request::CreateTtl(zk::CreateTtl {
            create: create(path, 5),
            ttl_ms: 600_000,
        }),
        "setData" => Request::SetData(zk::SetData {
            path,
            data,
            version,
        }),
        "setACL" => Request::SetAcl(zk::SetAcl {
            path,
            acl: acl("digest", "a:b"),
            version,
        }),
        "check" => Request::Check(zk::Versioned { path, version }),
        "delete" => Request::Delete(zk::Versioned { path, version }),
        "multi" => Request::Multi(zookeeper("setData,setData", &path)),
        _ => return None,
    })
}

fn other_request(name: &str, path: String) -> Request {
    let (watch, kind) = (name != "multiRead", 1);
    let once = zk::SetWatches {
        exist: vec![path.clone()],
        ..Default::default()
    };
    match name {
        "exists" => Request::Exists(zk::Read { path, watch }),
        "getData" => Request::GetData(zk::Read { path, watch }),
        "getChildren" => Request::GetChildren(zk::Read { path, watch }),
        "getChildren2" => Request::GetChildren2(zk::Read { path, watch }),
        "multiRead" => Request::MultiRead(vec![Request::GetData(zk::Read { path, watch }); 2]),
        "getACL" => Request::GetAcl(zk::Path { path }),
        "sync" => Request::Sync(zk::Path { path }),
        "getEphemerals" => Request::GetEphemerals(zk::Path { path }),
        "getAllChildrenNumber" => Request::GetAllChildrenNumber(zk::Path { path }),
        "addWatch" => Request::AddWatch(zk::WatchOf { path, kind }),
        "checkWatches" => Request::CheckWatches(zk::WatchOf { path, kind }),
        "removeWatches" => Request::RemoveWatches(zk::WatchOf { path, kind }),
        "setWatches" => Request::SetWatches(once),
        "setWatches2" => Request::SetWatches2(zk::SetWatches2 {
            once,
            ..Default::default()
        }),
        "auth" => Request::Auth(zk::Auth {
            scheme: "ip".to_owned(),
            ..Default::default()
        }),
        "sasl" => Request::Sasl(Some(Bytes::new())),
        "reconfig" => Request::Reconfig(Default::default()),
        "whoAmI" => Request::WhoAmI,
        "ping" => Request::Ping,
        "closeSession" => Request::Close,
        _ => panic!("unknown ZooKeeper request `{name}`"),
    }
}

pub(super) fn dns(kind: &str, service: &str) -> Vec<u8> {
    let kind: u8 = match kind {
        "A" => 1,
        "CNAME" => 5,
        "AAAA" => 28,
        "SRV" => 33,
        "IXFR" => 251,
        "AXFR" => 252,
        "ANY" => 255,
        _ => panic!("unknown record type `{kind}`"),
    };
    let mut query: Vec<u8> = vec![0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in [service, "service", "test", ""] {
        query.push(label.len() as u8);
        query.extend_from_slice(label.as_bytes());
    }
    query.extend_from_slice(&[0, kind, 0, 1]);
    query
}
