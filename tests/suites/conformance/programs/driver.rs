//! `caucus-sdk-driver URL,URL TIMEOUT_SECONDS`: the program through which the conformance suite calls the Rust SDK.
//!
//! Each line of standard input is a call in JSON, and each line of standard output is its result.

mod configuration;

use std::time::Duration;

use caucus_sdk::services::{
    Instance, InstanceFilter, InstanceWatch, ServiceRegister, ServiceRegistration,
};
use caucus_sdk::{
    ApiRequest, Client, Endpoints, Error, Leadership, Lease, Lock, LockRequest, TopicStream, Watch,
    encoded,
};
use futures::FutureExt as _;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::sync::mpsc;

/// The object that the program has opened.
enum DriverObject {
    Lease(Lease),
    Lock(Lock),
    Leadership(Leadership),
    Registration(ServiceRegistration),
    /// The events of a watch or a topic.
    Stream(mpsc::Receiver<Result<Value, Error>>),
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let argument = |index| std::env::args().nth(index).expect("two arguments");
    let urls: Vec<String> = argument(1).split(',').map(str::to_owned).collect();
    let timeout = Duration::from_secs(argument(2).parse().expect("a timeout"));
    let client = Client::of(Endpoints::new(&urls, timeout).expect("valid endpoints"));
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let mut opened = None;
    while let Ok(Some(line)) = lines.next_line().await {
        let call = parse(line.as_bytes());
        let operation = call["operation"].as_str().expect("an operation");
        let result = match operation.split_once('.') {
            None | Some(("topics", _)) => call_client(&client, operation, &call, &mut opened).await,
            Some(("config", name)) => configuration::call(&client, name, &call, &mut opened).await,
            Some(("services", name)) => call_services(&client, name, &call, &mut opened).await,
            Some((_, "close")) => close(opened.take().expect("an object")).await,
            Some((_, name)) => call_object(opened.as_mut().expect("an object"), name, &call).await,
        };
        let reply = match result {
            Ok(result) => json!({ "result": result }),
            Err(error) => {
                let is_unsent = matches!(error, Error::NoAnswer { unsent: true, .. });
                let is_unknown = error.is_retryable() && !is_unsent;
                json!({ "error": error.to_string(), "is_unknown": is_unknown })
            }
        };
        println!("{reply}");
    }
}

async fn call_client(
    client: &Client,
    operation: &str,
    call: &Value,
    opened: &mut Option<DriverObject>,
) -> Result<Value, Error> {
    let (first, second) = (&call["arguments"][0], &call["arguments"][1]);
    let name = first.as_str().unwrap_or_default();
    let seconds = |field: &str| Duration::from_secs(call[field].as_u64().expect("a duration"));
    let value = |record: Option<Value>| record.unwrap_or_default()["value"].clone();
    let mut open = |result, object| {
        *opened = Some(object);
        result
    };
    Ok(match operation {
        "get" => value(client.get(name).await?),
        "get_bytes" => json!(client.get_bytes(name).await?.as_deref().map(parse)),
        "put" => json!(client.put(name, second).await?),
        "delete" => json!(client.delete(name).await?),
        "leader" => value(client.election(name).leader().await?),
        "transact" => {
            let done = client.txn(first).await?;
            let changed = |index: usize| &done["results"][index]["changed"]["value"];
            json!([done["succeeded"], changed(0), changed(1)])
        }
        "increment" => {
            let path = format!("/v1/kv/{}/increment", encoded(name));
            let request =
                ApiRequest::new("POST".parse().expect("a method"), path).body(r#"{"by": 1}"#);
            parse(client.once_for_text(request).await?.get().as_bytes())["value"].clone()
        }
        "watch" => {
            let (sender, events) = mpsc::channel(16);
            let watch = client.watch(name, call["from_revision"].as_u64());
            tokio::spawn(follow(watch, sender));
            open(Value::Null, DriverObject::Stream(events))
        }
        "topics.subscribe" | "topics.consume" => {
            let (sender, events) = mpsc::channel(16);
            let endpoints = client.endpoints().clone();
            let start = call["start"].as_str().unwrap_or("last");
            let stream = match second.as_str() {
                Some(consumer) => TopicStream::consume(endpoints, name, consumer, None),
                None => TopicStream::subscribe(endpoints, name, start, None).await?,
            };
            tokio::spawn(follow_topic(stream, sender));
            open(Value::Null, DriverObject::Stream(events))
        }
        "lease" => {
            let lease = client.lease(seconds("ttl")).await?;
            open(json!(lease.id()), DriverObject::Lease(lease))
        }
        "lock" => {
            let request = client.lock(name).ttl(seconds("ttl")).wait(seconds("wait"));
            let lock = with_kind(request, call).acquire().await?;
            open(json!(lock.token()), DriverObject::Lock(lock))
        }
        "campaign" => {
            let campaign = client.election(name).ttl(seconds("ttl"));
            let leader = campaign.wait(seconds("wait")).lead().await?;
            open(json!(leader.token()), DriverObject::Leadership(leader))
        }
        _ => panic!("unknown operation {operation}"),
    })
}

async fn call_services(
    client: &Client,
    name: &str,
    call: &Value,
    opened: &mut Option<DriverObject>,
) -> Result<Value, Error> {
    let (services, arguments) = (client.services(), &call["arguments"]);
    let text = |index: usize| arguments[index].as_str().unwrap_or_default();
    let instance = || ServiceRegister {
        address: text(2).to_owned(),
        port: serde_json::from_value(arguments[3].clone()).expect("a port"),
        ttl: call["ttl"].as_i64(),
        ..ServiceRegister::default()
    };
    match name {
        "register" => {
            let registration = services.register(text(0), text(1), instance()).await?;
            *opened = Some(DriverObject::Registration(registration));
        }
        "register_if_absent" => {
            let absent = services.instance(text(0), text(1));
            absent.register_if_absent(&instance()).await?;
        }
        "instances" => {
            let all = InstanceFilter::default();
            return Ok(ports(&services.instances(text(0), &all).await?));
        }
        "is_listed" => {
            return Ok(json!(
                services.names().await?.iter().any(|it| it == text(0))
            ));
        }
        "watch" => {
            let (sender, events) = mpsc::channel(16);
            tokio::spawn(follow_service(services.watch(text(0)), sender));
            *opened = Some(DriverObject::Stream(events));
        }
        _ => panic!("unknown operation services.{name}"),
    }
    Ok(Value::Null)
}

fn ports(instances: &[Instance]) -> Value {
    instances.iter().map(|instance| instance.port).collect()
}

fn with_kind(request: LockRequest, call: &Value) -> LockRequest {
    match (call["kind"].as_str(), call["permits"].as_u64()) {
        (Some("read"), _) => request.read(),
        (Some("write"), _) => request.write(),
        (_, Some(permits)) => request.semaphore(permits.try_into().expect("few permits")),
        _ => request,
    }
}

async fn call_object(object: &mut DriverObject, name: &str, call: &Value) -> Result<Value, Error> {
    Ok(match (name, object) {
        ("is_alive", DriverObject::Lease(lease)) => json!(lease.is_alive()),
        ("is_held", object) => {
            // The runtime must first fire the timers that are due.
            tokio::time::sleep(Duration::from_millis(1)).await;
            json!(lost(object).now_or_never().is_none())
        }
        ("wait_lost", object) => {
            lost(object).await;
            json!(true)
        }
        ("proclaim", DriverObject::Leadership(leader)) => {
            leader.proclaim(call["arguments"][0].clone()).await?;
            Value::Null
        }
        ("set_status", DriverObject::Registration(registration)) => {
            let status = serde_json::from_value(call["arguments"][0].clone()).expect("a status");
            json!(registration.set_status(status, "").await?)
        }
        ("set_maintenance", DriverObject::Registration(registration)) => {
            let reason = call["arguments"][0].as_str();
            json!(registration.set_maintenance(reason).await?)
        }
        ("next", DriverObject::Stream(events)) => {
            let event = events.recv().await.expect("the stream is open")?;
            match event["changes"].as_array() {
                Some(changes) => changes.iter().map(|it| it["value"].clone()).collect(),
                None if event.is_array() => event.clone(),
                None if event["event"] == "gone" => json!(["gap"]),
                None => event.get("value").cloned().into_iter().collect(),
            }
        }
        _ => panic!("the open object has no operation {name}"),
    })
}

async fn lost(object: &DriverObject) {
    match object {
        DriverObject::Lease(lease) => lease.lost().await,
        DriverObject::Lock(lock) => lock.lost().await,
        DriverObject::Leadership(leader) => leader.lost().await,
        DriverObject::Registration(registration) => registration.superseded().await,
        DriverObject::Stream(_) => panic!("a stream cannot be lost"),
    }
}

async fn close(object: DriverObject) -> Result<Value, Error> {
    match object {
        DriverObject::Lease(lease) => lease.revoke().await?,
        DriverObject::Lock(lock) => lock.release().await?,
        DriverObject::Leadership(leader) => leader.resign().await?,
        DriverObject::Registration(registration) => _ = registration.deregister().await?,
        DriverObject::Stream(_) => {}
    }
    Ok(Value::Null)
}

/// Reads a watch through both of its functions in turn, up to the first error.
async fn follow(mut watch: Watch, sender: mpsc::Sender<Result<Value, Error>>) {
    for is_raw in [false, true].into_iter().cycle() {
        let event = match is_raw {
            true => watch.next_line().await.map(|line| parse(&line)),
            false => watch.next().await,
        };
        let has_failed = event.is_err();
        if sender.send(event).await.is_err() || has_failed {
            break;
        }
    }
}

async fn follow_topic(mut stream: TopicStream, sender: mpsc::Sender<Result<Value, Error>>) {
    loop {
        let event = stream.next_line().await.map(|line| parse(&line));
        let has_failed = event.is_err();
        if sender.send(event).await.is_err() || has_failed {
            break;
        }
    }
}

async fn follow_service(mut watch: InstanceWatch, sender: mpsc::Sender<Result<Value, Error>>) {
    loop {
        let event = watch.next().await.map(|instances| ports(&instances));
        let has_failed = event.is_err();
        if sender.send(event).await.is_err() || has_failed {
            break;
        }
    }
}

fn parse(text: &[u8]) -> Value {
    serde_json::from_slice(text).expect("valid JSON")
}
