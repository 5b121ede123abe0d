//! The retry of a write whose response is lost does not overwrite the change of another client.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use caucus_tests::http::Client;
use caucus_tests::process::{command, feed, run_at};
use caucus_tests::{DevCluster, Options};
use serde_json::json;

/// The message that a proxy drops.
#[derive(Clone, Copy, PartialEq)]
enum Loss {
    Request,
    Response,
}

/// The fault of a proxy: at the first request that starts with `request`, a message is lost, and `rival` runs.
#[derive(Clone)]
struct Fault {
    request: &'static str,
    loss: Loss,
    rival: fn(&mut Client),
    /// The rival's client, until the fault has occurred.
    client: Arc<Mutex<Option<Client>>>,
}

/// Starts a proxy with one fault, and returns its address.
fn proxy(
    cluster: &DevCluster,
    request: &'static str,
    loss: Loss,
    rival: fn(&mut Client),
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let (node, client) = (
        cluster.address(1),
        Arc::new(Mutex::new(Some(cluster.client(1)))),
    );
    let fault = Fault {
        request,
        loss,
        rival,
        client,
    };
    std::thread::spawn(move || -> io::Result<()> {
        loop {
            let (client, server) = (listener.accept()?.0, TcpStream::connect(&node)?);
            let is_armed = Arc::<AtomicBool>::default();
            for (from, to, direction) in [
                (&client, &server, Loss::Request),
                (&server, &client, Loss::Response),
            ] {
                let (from, to) = (from.try_clone()?, to.try_clone()?);
                let (fault, is_armed) = (fault.clone(), is_armed.clone());
                std::thread::spawn(move || {
                    _ = fault.forward(&from, &to, direction, &is_armed);
                    _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
                });
            }
        }
    });
    address
}

impl Fault {
    fn forward(
        &self,
        mut from: &TcpStream,
        mut to: &TcpStream,
        direction: Loss,
        is_armed: &AtomicBool,
    ) -> io::Result<()> {
        let mut chunk = [0; 8192];
        while let length @ 1.. = from.read(&mut chunk)? {
            is_armed.fetch_or(
                chunk[..length].starts_with(self.request.as_bytes()),
                Ordering::SeqCst,
            );
            if direction == self.loss
                && is_armed.load(Ordering::SeqCst)
                && let Some(mut client) = self.client.lock().expect("no panic").take()
            {
                (self.rival)(&mut client);
                break;
            }
            to.write_all(&chunk[..length])?;
        }
        Ok(())
    }
}

#[test]
fn a_retried_change_of_a_user_or_a_role_is_applied_once() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut client = cluster.client(1);
    // A cluster that has never stored a key records no responses.
    client.put("/v1/kv//a", &json!(1)).done();
    let address = proxy(&cluster, "PUT /v1/roles/", Loss::Response, |rival| {
        rival
            .put("/v1/roles/app", &json!({"permissions": []}))
            .done();
    });
    run_at(&address, "role set app --read /a/").succeeds();
    assert_eq!(client.get("/v1/roles/app").done()["permissions"], json!([]));

    let address = proxy(&cluster, "PUT /v1/users/", Loss::Response, |rival| {
        rival.put("/v1/users/ann", &json!({"roles": []})).done();
    });
    run_at(&address, "user set ann --roles app").succeeds();
    assert_eq!(client.get("/v1/users/ann").done()["roles"], json!([]));
}

#[test]
fn a_retried_import_writes_each_line_at_most_once() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut client = cluster.client(1);
    // The keys are in several groups, and the first key does not have the newest revision.
    let existing = Vec::from_iter((0..8).map(|number| format!("/{number}/old")));
    for (round, loss) in [Loss::Request, Loss::Response].into_iter().enumerate() {
        let mut keys = vec![format!("/new/{round}"), "/contended".to_owned()];
        for key in &existing {
            client.put(&format!("/v1/kv/{key}"), &json!("old")).done();
            keys.push(key.clone());
        }
        let address = proxy(&cluster, "POST /v1/batch", loss, |rival| {
            rival.put("/v1/kv//contended", &json!("rival")).done();
        });
        let lines = keys
            .iter()
            .map(|key| format!("{}\n", json!({"key": key, "value": 1})));
        let mut import = command(&format!("kv import - -o json --endpoints {address}"));
        let counts = feed(&mut import, String::from_iter(lines).as_bytes()).json();
        assert_eq!(counts, json!({"imported": 10, "failed": 0}));

        let mut read = |key: &str| client.get(&format!("/v1/kv/{key}")).done();
        assert_eq!(read("/contended")["value"], "rival");
        assert_eq!(read(&keys[0])["version"], 1);
        for record in existing.iter().map(|key| read(key)) {
            assert_eq!(record["value"], 1, "{record}");
            assert_eq!(record["version"], 2 * (round + 1), "{record}");
        }
    }
}
