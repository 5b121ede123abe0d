//! The responses to malformed packets.

use fastrand::Rng;
use hickory_server::proto::op::ResponseCode;

use super::*;

/// Returns a query header with the given numbers of questions and additional records, followed by `body`.
fn packet(questions: u8, additionals: u8, body: &[u8]) -> Vec<u8> {
    [
        &[0, 1, 0, 0, 0, questions, 0, 0, 0, 0, 0, additionals],
        body,
    ]
    .concat()
}

#[test]
fn malformed_queries_are_format_errors() {
    let server = Server::new(1);
    let question: &[u8] = b"\x06caucus\0\0\x01\0\x01";
    let opt: &[u8] = b"\0\0\x29\x04\0\0\0\0\0\0\0";
    let long_name = [&b"\x01a".repeat(200), question].concat();
    for (case, packet) in [
        ("no question", packet(0, 0, b"")),
        ("two questions", packet(2, 0, &question.repeat(2))),
        ("short question", packet(1, 0, &question[..9])),
        ("long name", packet(1, 0, &long_name)),
        ("pointer loop", packet(1, 0, b"\xc0\x0c\0\x01\0\x01")),
        ("header pointer", packet(1, 0, b"\xc0\x02\0\x01\0\x01")),
        ("missing OPT", packet(1, 1, question)),
        ("two OPTs", packet(1, 2, &[question, opt, opt].concat())),
    ] {
        let response = server.responder.respond(&packet, Transport::Udp);
        let response = Message::from_vec(&response.expect(case)).expect(case);
        assert_eq!(
            response.metadata.response_code,
            ResponseCode::FormErr,
            "{case}"
        );
    }
}

/// Returns a byte that is often a length, a type or a pointer.
fn random_byte(rng: &mut Rng) -> u8 {
    let any = rng.u8(..);
    rng.choice([0, 0, 1, 2, 12, 41, 63, 0xc0, 0xff, any, any, any])
        .unwrap()
}

/// Returns a query that may have a random EDNS option.
fn random_packet(rng: &mut Rng) -> Vec<u8> {
    let names = [
        "web.service",
        "a.web.service",
        "_web._tcp.service",
        "0a000001.addr",
    ];
    let name = format!("{}.caucus", rng.choice(names).unwrap());
    let kind = rng.choice([RecordType::A, RecordType::SRV, RecordType::ANY]);
    let udp_bytes = rng.bool().then(|| rng.u16(..));
    let mut packet = query(&name, kind.unwrap(), udp_bytes).to_vec().unwrap();
    if udp_bytes.is_some() && rng.bool() {
        let length = rng.u8(..24);
        packet.pop();
        packet.extend([4 + length, 0, rng.u8(..16), 0, length]);
        packet.extend((0..length).map(|_| random_byte(rng)));
    }
    packet
}

#[test]
fn fuzz_dns_queries() {
    let mut rng = Rng::with_seed(1);
    let corpus = (0..200).map(|_| random_packet(&mut rng));
    let server = Server::new(100);
    server.register_many("web", 3);
    let mut codes = std::collections::BTreeSet::new();
    caucus_fuzz::Fuzzer::new(corpus)
        .cases(20_000)
        .run(|packet| {
            let response = server.responder.respond(packet, Transport::Udp);
            let is_query = packet.len() >= 12 && packet[2] < 0x80;
            assert_eq!(response.is_some(), is_query, "{packet:?}");
            let Some(bytes) = response else { return false };
            let response =
                Message::from_vec(&bytes).unwrap_or_else(|error| panic!("{error}: {packet:?}"));
            assert_eq!(bytes[..2], packet[..2]);
            assert_eq!(response.metadata.message_type, MessageType::Response);
            // An error response must not amplify traffic.
            let limit = if response.metadata.authoritative {
                1232
            } else {
                packet.len()
            };
            assert!(bytes.len() <= limit, "{packet:?}");
            codes.insert(u16::from(response.metadata.response_code));
            true
        });
    // The cases reach NOERROR, FORMERR, NXDOMAIN, NOTIMP, REFUSED and BADVERS.
    assert_eq!(Vec::from_iter(codes), [0, 1, 3, 4, 5, 16]);
}
