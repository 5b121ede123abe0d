//! The values that a new primary takes from the former one, so that a retry has the same ID on both (router/protocols/follower-mode.md).

use bytes::Bytes;

use crate::{Accounts, RequestIdentity};

/// The highest version that another cluster can set, which prevents an overflow.
const ADOPTED_VERSION_MAX: u64 = 1 << 48;

impl Accounts {
    /// Returns the identity for a successor.
    pub fn request_identity(&self, seal_key: Bytes) -> RequestIdentity {
        let users = self.parts.iter().flat_map(|part| &part.users);
        RequestIdentity {
            version: self.head.version,
            seal_key,
            incarnations: users
                .map(|(name, user)| (name.clone(), user.incarnation))
                .collect(),
        }
    }

    /// Adopts another cluster's identity. The version passes that cluster's, so that no later user repeats an incarnation.
    pub fn adopt_identity(&mut self, identity: &RequestIdentity) {
        let version = self
            .head
            .version
            .max(identity.version.min(ADOPTED_VERSION_MAX))
            + 1;
        for (name, &incarnation) in &identity.incarnations {
            if self
                .user(name)
                .is_some_and(|it| it.incarnation != incarnation)
                && let Some(user) = self.part(name, version).users.get_mut(name)
            {
                user.incarnation = incarnation;
            }
        }
        self.head.seal_key = Bytes::copy_from_slice(&identity.seal_key);
        self.head.version = version;
    }

    /// Returns the adopted [`RequestIdentity::seal_key`], which lasts until authentication is enabled or disabled.
    pub fn adopted_seal_key(&self) -> Option<&Bytes> {
        Some(&self.head.seal_key).filter(|key| !key.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Change, ROOT, UserSpec};

    #[test]
    fn a_successor_names_requests_like_its_former_primary() {
        let add = |name: &str| {
            Change::SetUser(UserSpec {
                name: name.to_owned(),
                roles: vec![ROOT.to_owned()],
                ..UserSpec::default()
            })
        };
        let (mut primary, mut standby) = (Accounts::default(), Accounts::default());
        for name in ["ann", "bob", ROOT] {
            primary.apply(add(name)).unwrap();
        }
        standby.apply(add(ROOT)).unwrap();
        let mut cached = standby.clone();
        standby.adopt_identity(&primary.request_identity("key".into()));
        cached.take(standby.delta(cached.version()));
        assert_eq!(cached.user(ROOT).unwrap().incarnation, 3);
        assert_eq!(cached.adopted_seal_key(), Some(&Bytes::from("key")));
        assert!(cached.version() > primary.version());

        // Anyone can derive the key of a cluster without authentication.
        standby.apply(Change::EnableAuth("secret".into())).unwrap();
        assert_eq!(standby.adopted_seal_key(), None);
    }
}
