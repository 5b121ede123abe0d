//! Confirms that the name servers deny a name.
//!
//! `getaddrinfo` reports only one outcome of its several queries. It returns "no such name" if the query for `A` fails while
//! that for `AAAA` is empty, if a search domain fails, or if another source follows a failing `dns` in `nsswitch.conf`.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::time::Duration;

use hickory_proto::op::{Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};

use super::target::is_ipv6;

const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
const ADDRESS_TYPES: [RecordType; 2] = [RecordType::A, RecordType::AAAA];
/// The maximum size of a response over UDP to a query without EDNS.
const RESPONSE_BYTES_MAX: usize = 512;

/// The name servers and the search domains of `resolv.conf`.
#[derive(Debug, Default)]
struct NameServers {
    servers: Vec<SocketAddr>,
    domains: Vec<String>,
}

/// Succeeds if a name server denies an address for each name that `host` can stand for, or if the system has no name server.
pub(super) fn confirm(host: &str) -> io::Result<()> {
    match std::fs::read("/etc/resolv.conf") {
        Ok(text) => NameServers::parse(&String::from_utf8_lossy(&text)).confirm(host),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

impl NameServers {
    fn parse(text: &str) -> NameServers {
        let mut found = NameServers::default();
        for line in text.lines() {
            let words = line.split_whitespace();
            let words = words.take_while(|word| !word.starts_with(['#', ';']));
            match Vec::from_iter(words)[..] {
                ["nameserver", ip, ..] if is_ipv6(ip) || ip.parse::<IpAddr>().is_ok() => {
                    // The system's resolver also skips an address with an unknown IPv6 zone.
                    let server = (ip, 53).to_socket_addrs().into_iter().flatten();
                    found.servers.extend(server);
                }
                ["search" | "domain", ref domains @ ..] => {
                    let domains = domains.iter().filter(|it| **it != ".");
                    found.domains = domains.map(|it| (*it).to_owned()).collect();
                }
                _ => {}
            }
        }
        found
    }

    fn confirm(mut self, host: &str) -> io::Result<()> {
        let domains = self.domains.iter().filter(|_| !host.ends_with('.'));
        let mut names: Vec<String> = domains.map(|it| format!("{host}.{it}")).collect();
        // Local resolvers commonly refuse a name with a single label.
        if host.contains('.') || names.is_empty() {
            names.push(host.to_owned());
        }
        for name in names {
            for kind in ADDRESS_TYPES {
                if let Some(query) = query(&name, kind) {
                    self.ask_any(&query)?;
                }
            }
        }
        Ok(())
    }

    /// Asks the servers in turn until one of them denies the name. That server is the first for the next query.
    fn ask_any(&mut self, query: &Message) -> io::Result<()> {
        let mut result = Ok(());
        for _ in 0..self.servers.len() {
            result = ask(self.servers[0], query);
            if result.is_ok() {
                break;
            }
            self.servers.rotate_left(1);
        }
        result
    }
}

/// Returns a recursive query, unless the name cannot exist.
fn query(name: &str, kind: RecordType) -> Option<Message> {
    // The labels stay bytes, as in the system's resolver, which applies no IDNA mapping.
    let labels = name.strip_suffix('.').unwrap_or(name).split('.');
    let name = Name::from_labels(labels.map(str::as_bytes)).ok()?;
    let mut message = Message::query();
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(name, kind));
    Some(message)
}

/// Succeeds if the response is `NXDOMAIN`, or is complete and has no answer.
fn ask(server: SocketAddr, query: &Message) -> io::Result<()> {
    let socket = match server {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?,
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?,
    };
    socket.connect(server)?;
    socket.set_read_timeout(Some(QUERY_TIMEOUT))?;
    socket.send(&query.to_vec().map_err(io::Error::other)?)?;
    let mut buffer = [0; RESPONSE_BYTES_MAX];
    let silent = |_| io::Error::other("no answer from the name server");
    let length = socket.recv(&mut buffer).map_err(silent)?;
    if Message::from_vec(&buffer[..length]).is_ok_and(|response| denies(&response, query)) {
        Ok(())
    } else {
        Err(io::Error::other("the name server gave no usable answer"))
    }
}

fn denies(response: &Message, query: &Message) -> bool {
    let metadata = &response.metadata;
    let is_response =
        metadata.message_type == MessageType::Response && metadata.id == query.metadata.id;
    let is_empty = metadata.response_code == ResponseCode::NoError
        && !metadata.truncation
        && response.answers.is_empty();
    is_response && (metadata.response_code == ResponseCode::NXDomain || is_empty)
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::{RData, Record};

    use super::*;

    /// Returns whether `web.test` is denied by a server that gives these response codes to the successive queries.
    fn is_denied(codes: &[u8]) -> bool {
        let mut settings = NameServers::parse("search old\nsearch corp # a comment\n");
        let server = UdpSocket::bind("127.0.0.1:0").unwrap();
        server.set_read_timeout(Some(QUERY_TIMEOUT * 30)).unwrap();
        settings.servers.push(server.local_addr().unwrap());
        std::thread::scope(|scope| {
            let denial = scope.spawn(|| settings.confirm("web.test"));
            for code in codes {
                let mut message = [0; 512];
                let (length, client) = server.recv_from(&mut message).unwrap();
                (message[2], message[3]) = (0x81, 0x80 | code);
                server.send_to(&message[..length], client).unwrap();
            }
            denial.join().unwrap().is_ok()
        })
    }

    #[test]
    fn one_failed_query_prevents_a_denial() {
        assert!(is_denied(&[3, 3, 3, 3]));
        assert!(is_denied(&[3, 3, 0, 0]));
        assert!(!is_denied(&[2]));
        assert!(!is_denied(&[3, 3, 2]));
        assert!(!is_denied(&[3, 3, 0, 5]));
    }

    #[test]
    fn a_query_is_recursive_and_needs_a_possible_name() {
        let encoded = query("Web_1.test.", RecordType::AAAA)
            .unwrap()
            .to_vec()
            .unwrap();
        let expected = b"\x01\0\0\x01\0\0\0\0\0\0\x05Web_1\x04test\0\0\x1c\0\x01";
        assert_eq!(&encoded[2..], expected);
        for name in ["a..b".to_owned(), "a".repeat(64), "a.".repeat(128)] {
            assert!(query(&name, RecordType::A).is_none(), "{name}");
        }
    }

    #[test]
    fn only_a_complete_and_empty_response_to_the_query_is_a_denial() {
        let query = query("web.test", RecordType::A).unwrap();
        let empty = query.clone().into_response();
        assert!(denies(&empty, &query));
        let [mut truncated, mut unrelated, mut answered] = [(); 3].map(|()| empty.clone());
        truncated.metadata.truncation = true;
        unrelated.metadata.id ^= 1;
        let address = RData::A(Ipv4Addr::LOCALHOST.into());
        answered.add_answer(Record::from_rdata(Name::root(), 1, address));
        for response in [&query, &truncated, &unrelated, &answered] {
            assert!(!denies(response, &query), "{response}");
        }
    }
}
