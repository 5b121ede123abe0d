//! An invalid `:authority` in every HPACK encoding and every HTTP/2 framing.

use caucus_tests::DevCluster;

use crate::go_client::http2::{Http2, ServerFrame, frame, text};

const PLAIN: &[u8] = b"127.0.0.1:2379,127.0.0.2:2379";
/// `https://www.example.com`, from RFC 7541, C.6.1.
const CODED: &[u8] = b"\x91\x9d\x29\xad\x17\x18\x63\xc7\x8f\x0b\x97\xc8\xe9\xae\x82\xae\x43\xd3";
/// Two backslashes, whose codes are longer than that of any valid character.
const LONG_CODES: &[u8] = b"\x85\xff\xfe\x1f\xff\xc3";
const CODED_NAME: &[u8] = b"\x88\xb8\x3b\x53\x39\xec\x32\x7d\x7f";
/// `:method: GET`, `:scheme: http` and a `:path` without indexing.
const REQUEST: &[u8] = b"\x82\x86\x04\x08/healthz";

fn expect_success(http2: &mut Http2, stream: u32, block: &[u8]) {
    let expected = ServerFrame::ResponseHeaders(stream, true);
    assert_eq!(http2.next(), expected, "{}", block.escape_ascii());
    assert!(matches!(http2.next(), ServerFrame::Body(_)));
}

/// Returns the starts of a literal field: with, without and never indexing, each with the name from the static table, as
/// a plain and a Huffman-encoded literal, and from the newest entry of the dynamic table.
fn names() -> Vec<Vec<u8>> {
    let forms = [(0x40, &[0x7e][..]), (0, &[0x0f, 47]), (0x10, &[0x1f, 47])];
    let names = forms.into_iter().flat_map(|(first, newest)| {
        let literal = |name: &[u8]| [&[first][..], name].concat();
        [
            vec![first | 1],
            literal(&text(b":authority")),
            literal(CODED_NAME),
            newest.to_vec(),
        ]
    });
    names.collect()
}

pub(super) fn every_encoding_is_accepted(cluster: &DevCluster) {
    let mut http2 = Http2::open(&cluster.address(1));
    for value in [&text(PLAIN)[..], CODED, LONG_CODES] {
        // The last field refers to the newest entry as a whole.
        let fields = names().into_iter().map(|name| [&name[..], value].concat());
        for field in fields.chain([vec![0x80 | 62]]) {
            let stream = http2.get("/healthz", &field);
            expect_success(&mut http2, stream, &field);
        }
    }
    for block in [
        // Two other entries are added, so that the name has the index 64.
        [REQUEST, b"\xbe\x40\x01a\x01b\x40\x01c\x01d"].concat(),
        [REQUEST, b"\x0f\x31", CODED].concat(),
        // Size updates empty the table, and its newest entry is then another field.
        [
            &b"\x20\x3f\xe1\x1f"[..],
            REQUEST,
            b"\x41",
            CODED,
            b"\x40\x01a\x01b",
        ]
        .concat(),
        [REQUEST, b"\x7f\x00", &text(PLAIN)].concat(),
        // The value exceeds the table and a frame.
        [REQUEST, b"\x41", &text(&PLAIN.repeat(600))].concat(),
    ] {
        let stream = http2.send_block(&block);
        expect_success(&mut http2, stream, &block);
    }
}

/// Splits a block at each offset into a HEADERS frame, with padding and a priority, and CONTINUATION frames.
pub(super) fn every_framing_is_accepted(cluster: &DevCluster) {
    const END_STREAM_PADDED_PRIORITY: u8 = 0x29;
    let mut http2 = Http2::open(&cluster.address(1));
    let block = [REQUEST, b"\x40", CODED_NAME, CODED].concat();
    for cut in 0..=block.len() {
        let stream = http2.new_stream();
        let first = [&[3, 0, 0, 0, 0, 7][..], &block[..cut], &[0; 3]].concat();
        let headers = frame(1, END_STREAM_PADDED_PRIORITY, stream, &first);
        http2.write(&[headers, frame(9, 0, stream, &[])].concat());
        http2.write(&frame(9, 4, stream, &block[cut..]));
        expect_success(&mut http2, stream, &block[..cut]);
    }
}
