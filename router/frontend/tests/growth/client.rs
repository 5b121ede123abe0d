//! A non-blocking client of HTTP and ZooKeeper. It runs between ticks, so its own work is not counted.

use std::io::{ErrorKind, Read as _, Write as _};
use std::os::unix::net::UnixStream;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use caucus_zookeeper_wire::jute::{Input, Jute as _, frame};
use caucus_zookeeper_wire::{
    Acl, ConnectRequest, Create, Read, ReplyHeader, Request, SetWatches, Versioned, xid,
};

use crate::cluster::MeteredCluster;
use crate::work::WorkCounter;

/// One HTTP request, or one ZooKeeper session.
pub(crate) struct ScriptConnection {
    socket: UnixStream,
    is_zookeeper: bool,
    has_session: bool,
    is_closed: bool,
    unparsed: Vec<u8>,
    /// The unconsumed output. A ZooKeeper message appears as `reply` or `event`.
    pub(crate) text: String,
}

impl ScriptConnection {
    pub(crate) fn open(cluster: &MeteredCluster, request: &str) -> Self {
        let is_zookeeper = request.starts_with("zk ");
        let mut socket = cluster.connect(is_zookeeper);
        if is_zookeeper {
            let mut handshake = Vec::new();
            frame(&mut handshake, |out| ConnectRequest::default().write(out));
            socket.write_all(&handshake).unwrap();
        }
        let mut connection = Self {
            socket,
            is_zookeeper,
            has_session: false,
            is_closed: false,
            unparsed: Vec::new(),
            text: String::new(),
        };
        connection.send(request);
        connection
    }

    pub(crate) fn send(&mut self, request: &str) {
        let bytes = match request.strip_prefix("zk ") {
            Some(request) => encode_zookeeper(request),
            None => encode_http(request).into_bytes(),
        };
        self.socket.write_all(&bytes).expect(request);
    }

    /// Reads the available bytes, and returns whether the server has closed the connection.
    pub(crate) fn receive(&mut self) -> bool {
        let before = self.unparsed.len();
        match self.socket.read_to_end(&mut self.unparsed) {
            Ok(_) => self.is_closed = true,
            Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
        }
        WorkCounter::Client.add(self.unparsed.len() - before);
        if self.is_zookeeper {
            self.parse_frames();
        } else {
            self.text += &String::from_utf8_lossy(&self.unparsed);
            self.unparsed.clear();
        }
        self.is_closed
    }

    fn parse_frames(&mut self) {
        while let Some((length, rest)) = self.unparsed.split_first_chunk::<4>()
            && let Some((message, rest)) =
                rest.split_at_checked(u32::from_be_bytes(*length) as usize)
        {
            if std::mem::replace(&mut self.has_session, true) {
                let header = ReplyHeader::read(&mut Input::new(message.to_vec().into())).unwrap();
                assert_eq!(header.error, 0, "a ZooKeeper request failed");
                self.text += if header.xid == xid::EVENT {
                    "event "
                } else {
                    "reply "
                };
            }
            self.unparsed = rest.to_vec();
        }
    }

    /// Consumes the output up to the end of `expected`, if that text has arrived.
    pub(crate) fn consume(&mut self, expected: &str) -> bool {
        self.receive();
        let found = self.text.find(expected);
        assert!(
            found.is_some() || !self.is_closed,
            "the connection closed without `{expected}`: {}",
            self.text
        );
        found
            .inspect(|at| self.text.replace_range(..at + expected.len(), ""))
            .is_some()
    }
}

/// Replaces each `<text>` with the text in base64.
fn expand_base64(text: &str) -> String {
    String::from_iter(
        text.split(['<', '>'])
            .enumerate()
            .map(|(at, part)| match at % 2 {
                0 => part.to_owned(),
                _ => BASE64_STANDARD.encode(part),
            }),
    )
}

pub(crate) fn split_word(text: &str) -> (&str, &str) {
    text.split_once(' ').unwrap_or((text, ""))
}

fn encode_http(request: &str) -> String {
    let (method, rest) = split_word(request);
    let (target, rest) = split_word(rest);
    let (header, body) = match rest.starts_with(char::is_alphabetic) {
        true => split_word(rest),
        false => ("accept:*/*", rest),
    };
    let body = expand_base64(body);
    format!(
        "{method} {target} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{header}\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
}

fn encode_zookeeper(text: &str) -> Vec<u8> {
    let (verb, rest) = split_word(text);
    let (path, argument) = split_word(rest);
    let (path, watch) = (path.to_owned(), argument == "watch");
    let request = match verb {
        "create" => Request::Create(Create {
            path,
            data: None,
            acl: vec![Acl {
                permissions: 31,
                scheme: "world".to_owned(),
                id: "anyone".to_owned(),
            }],
            flags: i32::from(argument == "ephemeral"),
        }),
        "delete" => Request::Delete(Versioned { path, version: -1 }),
        "getChildren" => Request::GetChildren2(Read { path, watch }),
        "setWatches" => Request::SetWatches(SetWatches {
            exist: Vec::from_iter(
                (0..argument.parse().unwrap()).map(|at: u32| format!("{path}{at:05}")),
            ),
            ..SetWatches::default()
        }),
        "close" => Request::Close,
        _ => panic!("unknown ZooKeeper request: {text}"),
    };
    let mut out = Vec::new();
    frame(&mut out, |out| {
        1_i32.write(out);
        request.kind().write(out);
        request.write(out);
    });
    out
}
