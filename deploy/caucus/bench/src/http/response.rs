//! Parses HTTP/1.1 responses from a buffer.
//!
//! The parser is stateless: it restarts at the beginning of the response when more bytes arrive. Responses in a
//! benchmark almost always fit into one read.

use std::borrow::Cow;
use std::mem::MaybeUninit;

use caucus_sdk::Hints;
use httparse::{EMPTY_HEADER, ParserConfig, Status};

/// The maximum size of the response headers. Longer headers count as malformed.
const HEAD_BYTES_MAX: usize = 16 * 1024;

/// The maximum number of header fields, and of trailer fields.
const HEADERS_MAX: usize = 64;

/// One response.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Response<'a> {
    /// The status code.
    pub(super) status: u16,
    /// The body, without chunk framing.
    pub(super) body: Cow<'a, [u8]>,
    /// The number of bytes that the response occupies in the buffer.
    pub(super) consumed: usize,
    /// Whether the server closes the connection after this response.
    pub(super) closes: bool,
    /// The value of `Caucus-Hint`.
    pub(super) hint: Option<&'a [u8]>,
    /// The value of `Caucus-Node`.
    pub(super) node: Option<u32>,
}

/// The error for bytes that are not a valid HTTP/1.1 response.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Malformed(pub(super) &'static str);

impl From<httparse::Error> for Malformed {
    fn from(error: httparse::Error) -> Self {
        match error {
            httparse::Error::Version | httparse::Error::Status => {
                Malformed("not an HTTP/1.1 status line")
            }
            httparse::Error::TooManyHeaders => Malformed("too many headers"),
            _ => Malformed("invalid header"),
        }
    }
}

/// Parses the response at the start of the buffer. Returns `None` if it is incomplete.
pub(super) fn parse(buffer: &[u8]) -> Result<Option<Response<'_>>, Malformed> {
    let mut headers = [const { MaybeUninit::uninit() }; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut []);
    let parsed =
        ParserConfig::default().parse_response_with_uninit_headers(&mut head, buffer, &mut headers);
    let Status::Complete(head_bytes) = parsed? else {
        return match buffer.len() > HEAD_BYTES_MAX {
            true => Err(Malformed("the response headers are too long")),
            false => Ok(None),
        };
    };
    let head = parse_head(&head)?;
    let rest = &buffer[head_bytes..];
    let body = match head.framing {
        Framing::Length(length) => rest.get(..length).map(|body| (Cow::Borrowed(body), length)),
        Framing::Chunked => parse_chunks(rest)?.map(|(body, length)| (Cow::Owned(body), length)),
    };
    Ok(body.map(|(body, length)| Response {
        status: head.status,
        body,
        consumed: head_bytes + length,
        closes: head.closes,
        hint: head.hint,
        node: head.node,
    }))
}

struct ParsedHead<'a> {
    status: u16,
    framing: Framing,
    closes: bool,
    hint: Option<&'a [u8]>,
    node: Option<u32>,
}

enum Framing {
    Length(usize),
    Chunked,
}

fn parse_head<'a>(head: &httparse::Response<'_, 'a>) -> Result<ParsedHead<'a>, Malformed> {
    let (Some(1), Some(status)) = (head.version, head.code) else {
        return Err(httparse::Error::Version.into());
    };
    let mut framing = None;
    let (mut closes, mut hint, mut node) = (false, None, None);
    for header in head.headers.iter() {
        let (name, value) = (header.name.as_bytes(), header.value);
        if name.eq_ignore_ascii_case(b"content-length") {
            let length = parse_number(value).ok_or(Malformed("bad content-length"))?;
            framing = framing.or(Some(Framing::Length(length)));
        } else if name.eq_ignore_ascii_case(b"transfer-encoding") {
            match value.eq_ignore_ascii_case(b"chunked") {
                // Chunked encoding overrides Content-Length, as the standard requires.
                true => framing = Some(Framing::Chunked),
                false => return Err(Malformed("unknown transfer-encoding")),
            }
        } else if name.eq_ignore_ascii_case(b"connection") {
            closes = value.eq_ignore_ascii_case(b"close");
        } else if name.eq_ignore_ascii_case(Hints::HINT_HEADER.as_bytes()) {
            hint = Some(value);
        } else if name.eq_ignore_ascii_case(Hints::NODE_HEADER.as_bytes()) {
            node = parse_number(value).and_then(|node| node.try_into().ok());
        }
    }
    let framing = match (status, framing) {
        (204 | 304, _) => Framing::Length(0),
        (_, Some(framing)) => framing,
        (_, None) => {
            return Err(Malformed(
                "the response has neither a content-length nor chunked encoding",
            ));
        }
    };
    Ok(ParsedHead {
        status,
        framing,
        closes,
        hint,
        node,
    })
}

/// Returns the joined chunks and their encoded length, or `None` if the body is incomplete.
fn parse_chunks(buffer: &[u8]) -> Result<Option<(Vec<u8>, usize)>, Malformed> {
    let mut body = Vec::new();
    let mut position = 0;
    loop {
        let line = httparse::parse_chunk_size(&buffer[position..]);
        let Status::Complete((line_bytes, size)) = line.map_err(|_| Malformed("bad chunk size"))?
        else {
            return Ok(None);
        };
        let start = position + line_bytes;
        if size == 0 {
            let trailers = parse_trailers(&buffer[start..])?;
            return Ok(trailers.map(|length| (body, start + length)));
        }
        let end = usize::try_from(size)
            .ok()
            .and_then(|size| start.checked_add(size));
        let end = end.ok_or(Malformed("bad chunk size"))?;
        match buffer.get(end..) {
            Some([b'\r', b'\n', ..]) => {}
            Some([_, _, ..]) => return Err(Malformed("a chunk exceeds its declared size")),
            _ => return Ok(None),
        }
        body.extend_from_slice(&buffer[start..end]);
        position = end + 2;
    }
}

/// Returns the number of bytes after the last chunk, up to and including the empty line.
fn parse_trailers(buffer: &[u8]) -> Result<Option<usize>, Malformed> {
    match httparse::parse_headers(buffer, &mut [EMPTY_HEADER; HEADERS_MAX])? {
        Status::Complete((length, _)) => Ok(Some(length)),
        Status::Partial => Ok(None),
    }
}

fn parse_number(digits: &[u8]) -> Option<usize> {
    // The standard library would accept a leading sign.
    let digits = std::str::from_utf8(digits)
        .ok()
        .filter(|digits| !digits.starts_with('+'))?;
    digits.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(bytes: &[u8], status: u16, body: &[u8], closes: bool) {
        let expected = Response {
            status,
            body: body.into(),
            consumed: bytes.len(),
            closes,
            hint: None,
            node: None,
        };
        assert_eq!(parse(bytes), Ok(Some(expected)));
        for end in 0..bytes.len() {
            assert_eq!(parse(&bytes[..end]), Ok(None), "truncated at {end}");
        }
    }

    #[test]
    fn parses_a_body_with_content_length() {
        check(
            b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello",
            200,
            b"hello",
            false,
        );
        check(
            b"HTTP/1.1 503 \r\ncontent-length:0\r\nConnection: close\r\n\r\n",
            503,
            b"",
            true,
        );
    }

    #[test]
    fn parses_a_chunked_body() {
        let bytes = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: Chunked\r\n\r\n\
            5\r\nhello\r\nA;x=y\r\n, 16 bytes\r\n0\r\n\r\n";
        check(bytes, 200, b"hello, 16 bytes", false);
    }

    #[test]
    fn trailers_are_skipped() {
        let bytes = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nA: b\r\n\r\n";
        check(bytes, 200, b"", false);
    }

    #[test]
    fn status_204_has_no_body() {
        check(b"HTTP/1.1 204 No Content\r\nX: y\r\n\r\n", 204, b"", false);
    }

    #[test]
    fn bytes_after_a_response_stay_in_the_buffer() {
        let bytes = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nokHTTP/1.1 ";
        match parse(bytes) {
            Ok(Some(response)) => assert_eq!(response.consumed, bytes.len() - 9),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn malformed_responses_are_rejected() {
        let cases: [&[u8]; 6] = [
            b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n",
            b"HTTP/1.1 2x0 OK\r\nContent-Length: 0\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nContent-Length: +1\r\n\r\nx",
            b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nabc\r\n",
        ];
        for case in cases {
            assert!(parse(case).is_err(), "{}", String::from_utf8_lossy(case));
        }
        assert!(parse(&[b'x'; HEAD_BYTES_MAX + 1]).is_err());
        let endless = format!("HTTP/1.1 200 OK\r\nX: {}", "x".repeat(HEAD_BYTES_MAX));
        assert!(parse(endless.as_bytes()).is_err());
    }

    #[test]
    fn fuzz_benchmark_responses() {
        let corpus = [
            "HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\nok",
            "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nok\r\nfffffffffffffff\r\na",
            "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2;a\r\nok\r\n0\r\na: b\r\n\r\n",
        ];
        caucus_fuzz::Fuzzer::new(corpus).run(|bytes| parse(bytes).is_ok());
    }
}
