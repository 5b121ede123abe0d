//! The server side of DIGEST-MD5 (RFC 2831), for authentication only: the mechanism neither signs nor encrypts messages.

use std::collections::HashMap;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::rand;
use bytes::Bytes;
use caucus_access::SASL_REALM;
use data_encoding::HEXLOWER;
use md5::{Digest as _, Md5};

/// The RFC limits a response to less than 4,096 bytes.
const RESPONSE_BYTES_MAX: usize = 4095;
/// The service and host that ZooKeeper's clients name, regardless of the server's address.
const DIGEST_URI: &[u8] = b"zookeeper/zk-sasl-md5";
/// The use count of a nonce. No nonce is used twice.
const FIRST_USE: &[u8] = b"00000001";
const MALFORMED: &str = "malformed DIGEST-MD5 response";

/// The nonce of one exchange.
#[derive(Clone)]
pub(super) struct Challenge([u8; 16]);

/// A well-formed response to a challenge. It is not verified yet.
pub(super) struct DigestResponse {
    user: Vec<u8>,
    nonce: Vec<u8>,
    client_nonce: Vec<u8>,
    uri: Vec<u8>,
    /// The identity that the client asks to act as. It is part of the proof, but the client always acts as `user`.
    authorization_id: Option<Vec<u8>>,
    proof: Vec<u8>,
}

impl Challenge {
    pub(super) fn new() -> Challenge {
        let mut nonce = [0; 16];
        rand::fill(&mut nonce).expect("failed to get random bytes from the operating system");
        Challenge(nonce)
    }

    /// Encodes the challenge.
    pub(super) fn token(&self) -> Bytes {
        let nonce = HEXLOWER.encode(&self.0);
        format!(r#"realm="{SASL_REALM}",nonce="{nonce}",charset=utf-8,algorithm=md5-sess"#).into()
    }

    /// Parses the client's response. The error is a message for the log, and contains no input.
    pub(super) fn parse_response(&self, token: &[u8]) -> Result<DigestResponse, &'static str> {
        let response = DigestResponse::parse(token)?;
        if response.nonce != HEXLOWER.encode(&self.0).as_bytes() {
            return Err("the DIGEST-MD5 response belongs to another challenge");
        }
        match response.uri.eq_ignore_ascii_case(DIGEST_URI) {
            true => Ok(response),
            false => Err("the DIGEST-MD5 `digest-uri` must be `zookeeper/zk-sasl-md5`"),
        }
    }
}

impl DigestResponse {
    fn parse(token: &[u8]) -> Result<DigestResponse, &'static str> {
        if token.len() > RESPONSE_BYTES_MAX {
            return Err("the DIGEST-MD5 response is too long");
        }
        let mut directives = directives(token).ok_or(MALFORMED)?;
        let mut take = |name: &str| directives.remove(name.as_bytes());
        if take("qop").is_some_and(|protection| protection != b"auth") {
            return Err(
                "DIGEST-MD5 is supported only with `qop=auth`: use TLS to protect messages",
            );
        }
        if take("nc").as_deref() != Some(FIRST_USE) {
            return Err(MALFORMED);
        }
        // The realm needs no check, because the stored credential depends on it.
        Ok(DigestResponse {
            user: take("username").ok_or(MALFORMED)?,
            nonce: take("nonce").ok_or(MALFORMED)?,
            client_nonce: take("cnonce").ok_or(MALFORMED)?,
            uri: take("digest-uri").ok_or(MALFORMED)?,
            authorization_id: take("authzid"),
            proof: take("response").ok_or(MALFORMED)?,
        })
    }

    /// The user name. Some clients send UTF-8 without declaring it, so ISO 8859-1 is only the fallback.
    pub(super) fn user(&self) -> String {
        let latin = |_| self.user.iter().copied().map(char::from).collect();
        String::from_utf8(self.user.clone()).unwrap_or_else(latin)
    }

    /// Checks the client's proof against the user's credential, and returns the token with the server's proof.
    pub(super) fn verify(&self, credential: &[u8]) -> Option<Bytes> {
        let expected = self.proof_for(credential, b"AUTHENTICATE");
        verify_slices_are_equal(expected.as_bytes(), &self.proof).ok()?;
        Some(format!("rspauth={}", self.proof_for(credential, b"")).into())
    }

    /// Computes the `response-value` of section 2.1.2.1. The server's proof has an empty `method`.
    fn proof_for(&self, credential: &[u8], method: &[u8]) -> String {
        let hash = |parts: &[&[u8]]| HEXLOWER.encode(&Md5::digest(parts.join(&b':')));
        let mut secret = vec![credential, &self.nonce, &self.client_nonce];
        secret.extend(self.authorization_id.as_deref());
        hash(&[
            hash(&secret).as_bytes(),
            &self.nonce,
            FIRST_USE,
            &self.client_nonce,
            b"auth",
            hash(&[method, &self.uri]).as_bytes(),
        ])
    }
}

/// Parses a comma-separated list of `name=value`, with names in lower case. Returns `None` for a syntax error or a
/// repeated name.
fn directives(mut rest: &[u8]) -> Option<HashMap<Vec<u8>, Vec<u8>>> {
    let mut directives = HashMap::new();
    let is_content = |byte: &u8| *byte != b',' && !byte.is_ascii_whitespace();
    while let Some(start) = rest.iter().position(is_content) {
        let equals = rest.iter().position(|byte| *byte == b'=')?;
        let name = rest[start..equals].trim_ascii().to_ascii_lowercase();
        let (value, after) = value(rest[equals + 1..].trim_ascii_start())?;
        rest = after.trim_ascii_start();
        let is_separated = matches!(rest, [] | [b',', ..]);
        if name.is_empty() || !is_separated || directives.insert(name, value).is_some() {
            return None;
        }
    }
    Some(directives)
}

/// Splits a plain or quoted value from the start of the input.
fn value(input: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let Some(mut rest) = input.strip_prefix(b"\"") else {
        let end = input.iter().position(|byte| *byte == b',');
        let (value, rest) = input.split_at(end.unwrap_or(input.len()));
        return Some((value.trim_ascii().to_vec(), rest));
    };
    let mut value = Vec::new();
    loop {
        match rest {
            [] => return None,
            [b'"', after @ ..] => return Some((value, after)),
            [b'\\', byte, after @ ..] | [byte, after @ ..] => {
                value.push(*byte);
                rest = after;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The IMAP example in section 4 of RFC 2831.
    const EXAMPLE: &str = concat!(
        r#"charset=utf-8,username="chris",realm="elwood.innosoft.com",nonce="OA6MG9tEQGm2hh","#,
        r#"nc=00000001,cnonce="OA6MHXh6VqTrRk",digest-uri="imap/elwood.innosoft.com","#,
        r#"response=d388dad90d4bbd760a152321f2143af7,qop=auth"#
    );

    #[test]
    fn proofs_match_the_example_of_the_rfc() {
        let response = DigestResponse::parse(EXAMPLE.as_bytes()).unwrap();
        assert_eq!(response.user(), "chris");
        let verify = |secret: &str| response.verify(&Md5::digest(secret));
        assert_eq!(
            verify("chris:elwood.innosoft.com:secret").unwrap(),
            "rspauth=ea40f60335c427b5527b84dbabcdfffd"
        );
        assert_eq!(verify("chris:elwood.innosoft.com:wrong"), None);
    }

    #[test]
    fn response_must_name_this_challenge_and_service() {
        let challenge = Challenge::new();
        let foreign = EXAMPLE.replace("OA6MG9tEQGm2hh", &HEXLOWER.encode(&challenge.0));
        let valid = foreign.replace("imap/elwood.innosoft.com", "zookeeper/zk-sasl-md5");
        assert!(challenge.parse_response(valid.as_bytes()).is_ok());
        assert!(challenge.parse_response(foreign.as_bytes()).is_err());
        assert!(Challenge::new().parse_response(valid.as_bytes()).is_err());
    }

    #[test]
    fn quoting_and_white_space_are_removed() {
        let token = EXAMPLE.replace(r#"username="chris""#, r#" , UserName = "a\"b,c=\\" "#);
        let response = DigestResponse::parse(token.as_bytes()).unwrap();
        assert_eq!(response.user(), r#"a"b,c=\"#);
    }

    #[test]
    fn malformed_responses_are_rejected() {
        let with = |suffix: &str| format!("{EXAMPLE}{suffix}");
        for token in [
            with(r#",username="root""#),
            with(r#",x="open\"#),
            with(r#",x="a"b=c"#),
            with(",x"),
            with(",=x"),
            with(&",".repeat(RESPONSE_BYTES_MAX)),
            EXAMPLE.replace("qop=auth", "qop=auth-conf"),
            EXAMPLE.replace("nc=00000001", "nc=00000002"),
            EXAMPLE.replace("cnonce", "other"),
        ] {
            assert!(DigestResponse::parse(token.as_bytes()).is_err(), "{token}");
        }
        let credential = Md5::digest("chris:elwood.innosoft.com:secret");
        for length in 0..EXAMPLE.find(",qop").unwrap() {
            let response = DigestResponse::parse(&EXAMPLE.as_bytes()[..length]).ok();
            let token = response.and_then(|response| response.verify(&credential));
            assert_eq!(token, None, "{length}");
        }
    }

    #[test]
    fn fuzz_digest_md5() {
        let quoted = format!(r#"{EXAMPLE} , authzid = "a\"b""#);
        caucus_fuzz::Fuzzer::new([EXAMPLE, &quoted]).run(|token| {
            let response = DigestResponse::parse(token);
            let verified = response.map(|response| (response.user(), response.verify(&[0; 16])));
            verified.is_ok_and(|(_, proof)| proof.is_none())
        });
    }
}
