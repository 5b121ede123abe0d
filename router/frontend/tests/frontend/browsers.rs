//! Tests of cross-origin browser requests.

use crate::support::FrontendServer;

const PAGE: &str = "origin: https://other.example.org";

#[tokio::test]
async fn cross_site_writes_are_rejected() {
    let server = FrontendServer::open().await;
    for mut client in [server.client().await, server.http2_client().await] {
        client.put("/v1/kv/a", "1").await;
        // Browsers send these requests without a preflight, like forms.
        let body = r#"{"then": [{"op": "delete", "key": "a"}]}"#;
        let plain = "content-type: text/plain";
        let refused = client.send("POST", "/v1/txn", &[PAGE, plain], body).await;
        refused.is_problem(403, "other_site");
        let body = r#"{"key": "YQ=="}"#;
        let path = "/v3/kv/deleterange";
        let refused = client.send("POST", path, &[PAGE, plain], body).await;
        refused.is_problem(403, "other_site");
        let read = client.send("GET", "/v1/kv/a", &[PAGE], "").await;
        assert_eq!(read.json()["value"], "1");
        assert_eq!(read.header("access-control-allow-origin"), None);
        // A same-origin request, like the console's.
        let own = ["origin: http://test", plain];
        let put = client.send("PUT", "/v1/kv/a", &own, "2").await;
        assert_eq!(put.status, 200);
    }
    server.close().await;
}
