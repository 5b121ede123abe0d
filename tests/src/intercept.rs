//! A proxy between a command and a node, which runs a test's code before each request.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use crate::http::Client;
use crate::process::{Finished, run_at};

/// Runs `caucus` against the node at `address`. `before` receives the target and the body of each request. If it returns
/// true, the node receives the request twice, as after a lost response.
pub fn run_intercepted(
    address: &str,
    args: &str,
    before: impl Fn(&str, &str) -> bool + Sync,
) -> Finished {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.set_nonblocking(true).expect("a socket option");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let before = &before;
    std::thread::scope(|scope| {
        let command = scope.spawn(|| run_at(&url, args));
        while !command.is_finished() {
            match listener.accept() {
                // The command reports a failed connection, unless it has closed the connection itself.
                Ok((stream, _)) => drop(scope.spawn(move || forward(stream, address, before))),
                Err(_) => std::thread::sleep(Duration::from_millis(2)),
            }
        }
        command.join().expect("the command ended")
    })
}

fn forward(
    stream: TcpStream,
    address: &str,
    before: impl Fn(&str, &str) -> bool,
) -> io::Result<()> {
    stream.set_nonblocking(false)?;
    let mut stream = BufReader::new(stream);
    let lines = stream.by_ref().lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let mut words = head.iter().flat_map(|line| line.split(' '));
    let (Some(method), Some(target)) = (words.next(), words.next()) else {
        return Ok(());
    };
    let (mut headers, mut body) = (Vec::new(), Vec::<u8>::new());
    for (name, value) in head.iter().filter_map(|line| line.split_once(": ")) {
        match name {
            "content-length" => body.resize(value.parse().expect("a number"), 0),
            "host" => {}
            _ => headers.push((name, value)),
        }
    }
    stream.read_exact(&mut body)?;
    let mut node = Client::new(address);
    if before(target, &String::from_utf8_lossy(&body)) {
        node.request(method, target, &headers, &body)?;
    }
    let response = node.request(method, target, &headers, &body)?;
    let (status, stream) = (response.status, stream.get_mut());
    write!(stream, "HTTP/1.1 {status} X\r\n")?;
    for (name, value) in &response.headers {
        if name != "transfer-encoding" {
            write!(stream, "{name}: {value}\r\n")?;
        }
    }
    stream.write_all(b"connection: close\r\n\r\n")?;
    stream.write_all(&response.body)
}
