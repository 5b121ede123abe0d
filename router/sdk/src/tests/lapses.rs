//! Streams and requests whose identity lapses while their credentials are still valid.

use hyper::header::HeaderValue;

use super::*;

fn refusal(detail: &str) -> String {
    let problem = json!({"code": "not_signed_in", "detail": detail});
    response(401, &problem.to_string())
}

fn lapse() -> String {
    refusal("the token is invalid or has expired: sign in again")
}

fn endpoints_of(node: &NodeStub) -> Endpoints {
    let endpoints = Endpoints::new(std::slice::from_ref(&node.url), LIMIT).unwrap();
    endpoints.signed_in("ann", "secret")
}

#[tokio::test]
async fn a_stream_resumes_until_a_new_connection_is_refused() {
    let end = "{\"event\":\"end\",\"code\":\"not_signed_in\",\"retryable\":false}\n";
    let script = vec![
        format!("{STREAM}{CHANGE}{end}"),
        format!("{STREAM}{}{end}", CHANGE.replace('8', "9")),
        refusal("invalid user name or password"),
    ];
    let node = NodeStub::start(200, script).await;
    let mut watch = Client::of(endpoints_of(&node)).watch("a", Some(8));
    for revision in [8, 9] {
        assert_eq!(watch.next().await.unwrap()["revision"], revision);
    }
    assert_eq!(
        watch.next().await.unwrap_err().code(),
        Some("not_signed_in")
    );
    let heads = node.heads();
    assert_eq!(heads.len(), 3);
    assert!(heads[1].contains("last-event-id: 8\r\n") && heads[1].contains("authorization: Basic"));
}

#[tokio::test]
async fn a_wait_and_a_keepalive_are_retried() {
    let node = NodeStub::start(200, vec![lapse(), response(200, DONE)]).await;
    let lock = Client::of(endpoints_of(&node)).lock("a").wait(LIMIT);
    assert_eq!(lock.acquire().await.unwrap().token(), 7);

    let node = NodeStub::start(200, vec![lapse(), response(200, DONE)]).await;
    let endpoints = endpoints_of(&node);
    endpoints
        .keep_alive_within("1", LIMIT, LIMIT)
        .await
        .unwrap();
    assert_eq!(node.heads().len(), 2);
}

#[tokio::test]
async fn an_invalid_token_is_not_sent_again() {
    let node = NodeStub::start(200, vec![lapse()]).await;
    let endpoints = endpoints_of(&node).with_token(HeaderValue::from_static("Bearer a"));
    let error = Client::of(endpoints).get("a").await.unwrap_err();
    assert_eq!(
        (error.code(), node.heads().len()),
        (Some("not_signed_in"), 1)
    );
}
