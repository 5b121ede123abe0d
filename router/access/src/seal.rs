//! The name and the encryption of a request's recorded response.
//!
//! Records are ordinary keys, which a role with a short prefix can read and write. The name and the encryption key therefore
//! derive from the request and from the token secret, so that no other user can read or forge a response.

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use aws_lc_rs::hmac;
use bytes::Bytes;

use crate::Accessor;

/// The identity of one request of one user in one cluster, or in its successor after a planned promotion.
#[derive(Clone)]
pub struct RequestSeal {
    /// The name of the record, as 32 hexadecimal digits.
    pub id: String,
    /// Whether the seal depends on a secret. Otherwise, `id` lets a reader test guesses of the request.
    pub is_secret: bool,
    key: [u8; 32],
}

impl Accessor {
    /// Returns the seal of the principal's request, or `None` until the node has loaded the map and the accounts.
    pub fn seal_request(&self, request: &[&[u8]]) -> Option<RequestSeal> {
        let (key, is_secret) = self.seal_key()?;
        let user = self.qualified_user().unwrap_or_default();
        RequestSeal::new(&key, is_secret, &user, request)
    }

    /// Returns the key of all seals, and whether it is secret.
    pub(crate) fn seal_key(&self) -> Option<(Bytes, bool)> {
        let known = self.shared.auth_cache.now().clone()?;
        let secret: &[u8] = match known.accounts().is_on() {
            true => known.accounts().secret(),
            false => &[],
        };
        let cluster = self.map()?.cluster_id().0;
        let adopted = known.accounts().adopted_seal_key().cloned();
        let key = adopted.unwrap_or_else(|| derived_key(&cluster, secret));
        Some((key, !secret.is_empty()))
    }
}

/// A standby receives this key, which must therefore not reveal the token secret.
fn derived_key(cluster: &[u8], secret: &[u8]) -> Bytes {
    let key = hmac::Key::new(hmac::HMAC_SHA384, &[cluster, secret].concat());
    Bytes::copy_from_slice(hmac::sign(&key, b"recorded responses").as_ref())
}

impl RequestSeal {
    fn new(key: &[u8], is_secret: bool, user: &str, request: &[&[u8]]) -> Option<RequestSeal> {
        let key = hmac::Key::new(hmac::HMAC_SHA384, key);
        let mut context = hmac::Context::with_key(&key);
        for part in request.iter().copied().chain([user.as_bytes()]) {
            context.update(&(part.len() as u64).to_be_bytes());
            context.update(part);
        }
        let digest = context.sign();
        let digest: &[u8] = digest.as_ref();
        let (id, key) = digest.split_first_chunk::<16>()?;
        Some(RequestSeal {
            id: format!("{:032x}", u128::from_be_bytes(*id)),
            is_secret,
            key: key.try_into().ok()?,
        })
    }

    /// Returns the ciphertext, its tag and a random nonce.
    pub fn encrypt(&self, mut record: Vec<u8>) -> Option<Vec<u8>> {
        let key = RandomizedNonceKey::new(&AES_256_GCM, &self.key).ok()?;
        let nonce = key
            .seal_in_place_append_tag(Aad::empty(), &mut record)
            .ok()?;
        let nonce: &[u8; NONCE_LEN] = nonce.as_ref();
        record.extend_from_slice(nonce);
        Some(record)
    }

    /// Returns the record, unless it is modified or belongs to another request.
    pub fn decrypt(&self, stored: &[u8]) -> Option<Vec<u8>> {
        let key = RandomizedNonceKey::new(&AES_256_GCM, &self.key).ok()?;
        let (record, nonce) = stored.split_last_chunk::<NONCE_LEN>()?;
        let (mut record, nonce) = (record.to_vec(), Nonce::assume_unique_for_key(*nonce));
        let opened = key.open_in_place(nonce, Aad::empty(), &mut record).ok()?;
        Some(opened.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_request_finds_and_decrypts_a_record() {
        let seal = |[cluster, secret, user, key, body]: [&str; 5]| {
            let request = [key.as_bytes(), body.as_bytes()];
            let key = derived_key(cluster.as_bytes(), secret.as_bytes());
            RequestSeal::new(&key, true, user, &request).unwrap()
        };
        let own = seal(["a"; 5]);
        let mut stored = own.encrypt(b"response".to_vec()).unwrap();
        assert_eq!(seal(["a"; 5]).decrypt(&stored).unwrap(), b"response");
        for changed in 0..5 {
            let other = seal(std::array::from_fn(
                |at| if at == changed { "b" } else { "a" },
            ));
            assert_ne!(other.id, own.id);
            assert_eq!(other.decrypt(&stored), None);
        }
        stored[0] ^= 1;
        assert_eq!(own.decrypt(&stored), None);
    }
}
