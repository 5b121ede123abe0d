//! Clients whose files change between connections.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::duplex;
use tokio_rustls::TlsConnector;

use super::TestCa;
use crate::reload::Reloading;
use crate::{Acceptor, Connector};

/// Returns a server that accepts only the clients of its own CA.
fn server_of(ca: &TestCa) -> Acceptor {
    let mut files = ca.server(ca.sign("node", 2200));
    files.client_ca = Some(ca.path("ca"));
    Acceptor::open(files).unwrap()
}

#[tokio::test(start_paused = true)]
async fn clients_use_renewed_files_and_ignore_incomplete_ones() {
    let (old, new) = (TestCa::new(), TestCa::new());
    let servers = [server_of(&old), server_of(&new)];
    let mut files = old.client(Some(old.sign("client", 2200)));
    let trusted = old.path("trusted");
    fs::copy(old.path("ca"), &trusted).unwrap();
    files.ca = Some(trusted.clone());
    let sdk = TlsConnector::from(Arc::new(files.reloading_config().unwrap()));
    let importer = Connector::open(files, Vec::new()).unwrap();
    let assert_reaches = async |expected: [bool; 2]| {
        tokio::time::advance(Duration::from_secs(1)).await;
        for (server, expected) in servers.iter().zip(expected) {
            let (here, there) = duplex(1 << 16);
            let name = "localhost".try_into().unwrap();
            let ends = tokio::join!(server.accept(here), sdk.connect(name, there));
            assert_eq!(ends.0.is_ok() && ends.1.is_ok(), expected);
            let (here, there) = duplex(1 << 16);
            let ends = tokio::join!(server.accept(here), importer.connect("localhost:1", there));
            assert_eq!(ends.0.is_ok() && ends.1.is_ok(), expected);
        }
    };
    let renewed = new.sign("client", 2200);
    fs::rename(&renewed.cert, old.path("client.crt")).unwrap();
    assert_reaches([true, false]).await;
    fs::write(&trusted, "").unwrap();
    fs::remove_file(old.path("client.key")).unwrap();
    assert_reaches([true, false]).await;
    fs::rename(&renewed.key, old.path("client.key")).unwrap();
    fs::copy(new.path("ca"), &trusted).unwrap();
    assert_reaches([false, true]).await;
}

#[tokio::test(start_paused = true)]
async fn other_files_are_reloaded_with_the_first_contents_of_a_pipe() {
    let directory = tempfile::tempdir().unwrap();
    let (reader, mut writer) = std::io::pipe().unwrap();
    std::io::Write::write_all(&mut writer, b"key ").unwrap();
    drop(writer);
    let key = format!("/dev/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&reader));
    let cert = directory.path().join("cert");
    fs::write(&cert, "first").unwrap();
    let files = [key.into(), cert.clone()];
    let value = Reloading::new(
        files.to_vec(),
        Box::new(move |load| Ok(files.each_ref().map(|it| load(it).unwrap()).concat())),
    );
    let value = value.unwrap();
    assert_eq!(*value.get(), b"key first");
    fs::write(cert, "changed").unwrap();
    tokio::time::advance(Duration::from_secs(1)).await;
    assert_eq!(*value.get(), b"key changed");
}
