//! The rules that a node applies to its clients, whatever the accounts say.

use std::net::IpAddr;

use caucus_accounts::{AccountRefusal, Accounts, Change, ROOT};

use crate::{Accessor, AccountChangeError, Network, Principal};

const AUTH_REQUIRED: &str = "cannot disable authentication, because this node requires credentials: add `clients` to \
     `security.open` on all nodes first";

/// A node's access policy, which comes from its configuration. The default leaves everything to the accounts.
#[derive(Debug, Clone, Default)]
pub struct AccessPolicy {
    /// Whether authentication is enabled on this node even if the accounts disable it.
    pub requires_credentials: bool,
    /// The networks whose clients act as the user `anonymous` if they present no credentials.
    pub anonymous_networks: Vec<Network>,
    /// The listed and the advertised names of the node, which an anonymous plaintext request may have as its host.
    pub host_names: Vec<String>,
}

impl AccessPolicy {
    /// Whether the node enforces permissions under these accounts.
    #[inline]
    pub fn is_auth_enabled(&self, accounts: &Accounts) -> bool {
        self.requires_credentials || accounts.is_on()
    }

    /// Whether an address is in one of the anonymous networks.
    #[inline]
    pub fn admits_anonymously(&self, address: IpAddr) -> bool {
        let mut networks = self.anonymous_networks.iter();
        networks.any(|network| network.contains(address))
    }

    /// Rejects a change that a node which requires credentials cannot honor, or that would lock out its administrator. The
    /// catalog protects `root` only while the accounts enable authentication.
    pub(crate) fn check_change(&self, change: &Change) -> Result<(), AccountChangeError> {
        let removes_root = match change {
            _ if !self.requires_credentials => false,
            Change::DisableAuth(()) => {
                let code = "invalid_request".to_owned();
                return Err(AccountChangeError::Other(code, AUTH_REQUIRED.to_owned()));
            }
            Change::DeleteUser(name) | Change::DeleteRole(name) => name == ROOT,
            Change::RevokeRole(binding) => binding.user == ROOT && binding.role == ROOT,
            Change::SetUser(user) => {
                user.name == ROOT && !user.roles.iter().any(|role| role == ROOT)
            }
            _ => false,
        };
        if removes_root {
            return Err(AccountChangeError::Refused(AccountRefusal::RootRequired));
        }
        Ok(())
    }

    /// Whether a `Host` header or an `:authority` names this node. The owner of any other name could point it at the node,
    /// and thus give a web page access (DNS rebinding). Nobody can register an address or a name of one label.
    pub fn is_own_host(&self, authority: &str) -> bool {
        let host = without_port(authority);
        let name = host.strip_suffix('.').unwrap_or(host);
        let is_listed = |listed: &String| {
            let listed = listed.strip_suffix('.').unwrap_or(listed);
            let domain = name.split_once('.').map(|(_, domain)| domain);
            match listed.strip_prefix("*.") {
                Some(parent) => domain.is_some_and(|domain| domain.eq_ignore_ascii_case(parent)),
                None => listed.eq_ignore_ascii_case(name),
            }
        };
        let is_local = |(_, last): (&str, &str)| last.eq_ignore_ascii_case("localhost");
        name.rsplit_once('.').is_none_or(is_local)
            || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || self.host_names.iter().any(is_listed)
    }
}

impl Accessor {
    /// Whether the principal can have access although it has presented no credentials.
    #[inline]
    pub fn has_anonymous_access(&self) -> bool {
        match self.principal() {
            Principal::AnonymousUser => true,
            // Accounts that are not loaded yet may turn out to disable authentication.
            Principal::Anonymous(_) if !self.policy().requires_credentials => {
                let known = self.shared.auth_cache.now();
                known.as_ref().is_none_or(|known| !known.accounts().is_on())
            }
            _ => false,
        }
    }

    /// Whether the accounts have a user of this name with a password.
    pub fn has_password(&self, user: &str) -> bool {
        let known = self.shared.auth_cache.now();
        let user = known.as_ref().and_then(|known| known.accounts().user(user));
        user.is_some_and(|user| !user.password.is_empty())
    }
}

fn without_port(authority: &str) -> &str {
    match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        Some(_) | None => authority,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_and_known_names_are_own_hosts() {
        let policy = AccessPolicy {
            host_names: vec!["kv.example.org".to_owned(), "*.pods.example.org".to_owned()],
            ..AccessPolicy::default()
        };
        let own = "127.0.0.1 10.0.0.1:7400 [::1] [::1]:7400 [::ffff:10.0.0.1]:7400 localhost:7400 localhost. \
                   app.localhost caucus-0:7400 kv.example.org KV.Example.org.:7400 a.pods.example.org";
        for authority in own.split_whitespace() {
            assert!(policy.is_own_host(authority), "{authority}");
        }
        let foreign = "example.org example.org:7400 a.kv.example.org kv.example.org.example.net localhost.example.net \
                       127.0.0.1.example.net pods.example.org a.b.pods.example.org example.net.";
        for authority in foreign.split_whitespace() {
            assert!(!policy.is_own_host(authority), "{authority}");
        }
    }
}
