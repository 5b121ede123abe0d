//! Finds the users of a source who cannot sign in to this cluster.

use caucus_accounts::{Accounts, ClusterPrivilege, ROOT};
use caucus_api::backup::ClusterMetadata;

use super::{abridged, quoted};
use crate::error::{FollowResult, refused};

const REMEDY: &str = "set `tls.client_ca` on all nodes, or set a password in the source, with a bcrypt cost of at most 16";

/// The credentials that a node can verify.
#[derive(Debug, Clone, Copy)]
pub struct SignInMethods {
    /// Whether a client certificate identifies a user.
    pub accepts_certificates: bool,
    /// Whether any password can match a hash.
    pub is_verifiable: fn(&str) -> bool,
}

impl SignInMethods {
    pub(crate) const ALL: SignInMethods = SignInMethods {
        accepts_certificates: true,
        is_verifiable: |_| true,
    };

    /// Fails if no administrator could sign in with these accounts.
    pub(crate) fn check_administrator(self, accounts: &ClusterMetadata) -> FollowResult {
        if !accounts.auth_enabled || self.accepts_certificates {
            return Ok(());
        }
        let mut roles = vec![ROOT];
        for named in &accounts.roles {
            if named
                .role
                .as_ref()
                .is_some_and(|it| it.duty() == ClusterPrivilege::Admin)
            {
                roles.push(named.name.as_str());
            }
        }
        let has_administrator = accounts.users.iter().any(|user| {
            user.roles.iter().any(|role| roles.contains(&role.as_str()))
                && user.password.as_deref().is_some_and(self.is_verifiable)
        });
        match has_administrator {
            true => Ok(()),
            false => refused(format!(
                "the source's users replace this cluster's, and none of its administrators can sign in here: {REMEDY}"
            )),
        }
    }

    /// Names the users whose credentials this node cannot verify.
    pub(super) fn warnings(self, accounts: &Accounts) -> Option<String> {
        let is_usable = |hash: &str| match hash.is_empty() {
            true => self.accepts_certificates,
            false => (self.is_verifiable)(hash),
        };
        let names = accounts.users().into_iter();
        let names = names.filter(|name| {
            accounts
                .user(name)
                .is_some_and(|it| !is_usable(&it.password))
        });
        let names = abridged(names.map(|name| quoted(name.as_bytes())), "users").join(", ");
        (!names.is_empty())
            .then(|| format!("this cluster cannot verify the credentials of {names}: {REMEDY}"))
    }
}

#[cfg(test)]
mod tests {
    use caucus_accounts::{Change, UserSpec};
    use caucus_ring::Rules;

    use super::*;

    #[test]
    fn one_administrator_must_be_able_to_sign_in() {
        for (hash, accepts_certificates, is_accepted, warns) in [
            ("", false, false, true),
            ("", true, true, false),
            ("costly", false, false, true),
            ("costly", true, true, true),
            ("valid", false, true, false),
        ] {
            let methods = SignInMethods {
                accepts_certificates,
                is_verifiable: |hash| hash == "valid",
            };
            let mut accounts = Accounts::default();
            for (name, hash, roles) in [
                (ROOT, hash, vec![ROOT.to_owned()]),
                ("ann", "valid", Vec::new()),
            ] {
                let user = UserSpec {
                    name: name.to_owned(),
                    password: Some(hash.to_owned()),
                    roles,
                    ..UserSpec::default()
                };
                accounts.apply(Change::SetUser(user)).unwrap();
            }
            assert_eq!(methods.warnings(&accounts).is_some(), warns);
            let mut metadata = ClusterMetadata::new(&accounts, &Rules::default());
            assert_eq!(methods.check_administrator(&metadata), Ok(()));
            metadata.auth_enabled = true;
            assert_eq!(methods.check_administrator(&metadata).is_ok(), is_accepted);
        }
    }
}
