//! Summarizes the ACL entries that clients of Caucus cannot satisfy, or can satisfy only after further setup.

use std::collections::{BTreeMap, BTreeSet};

use caucus_zookeeper_wire::Acl;

use super::source::{SourceZnode, shown};

/// The maximum number of identities that are listed for each obstacle.
const IDENTITIES_MAX: usize = 10;

/// The reason an ACL entry may match no client.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum AclObstacle {
    UnknownScheme,
    KerberosPrincipal,
    SaslUser,
    Certificate,
}

impl AclObstacle {
    fn of(entry: &Acl) -> Option<AclObstacle> {
        match entry.scheme.as_str() {
            "world" | "digest" | "ip" => None,
            "sasl" if entry.id.contains(['@', '/']) => Some(AclObstacle::KerberosPrincipal),
            "sasl" => Some(AclObstacle::SaslUser),
            "x509" => Some(AclObstacle::Certificate),
            _ => Some(AclObstacle::UnknownScheme),
        }
    }

    fn advice(self) -> &'static str {
        match self {
            AclObstacle::UnknownScheme => "no client can authenticate with a custom scheme",
            AclObstacle::KerberosPrincipal => {
                "Kerberos requires a binary with the `kerberos` feature, and `zookeeper.kerberos_keytab`"
            }
            AclObstacle::SaslUser => {
                "a client needs a Caucus user of that name with a SASL credential (`caucus user add NAME --sasl`)"
            }
            AclObstacle::Certificate => {
                "a client needs mutual TLS and a certificate with that subject"
            }
        }
    }
}

/// The ACL entries with one obstacle.
#[derive(Default)]
struct AclUsage<'a> {
    /// The number of znodes and an example path, by scheme and ID.
    listed: BTreeMap<(&'a str, &'a str), (usize, &'a str)>,
    /// The number of entries of other identities.
    unlisted: usize,
}

/// Returns one warning for each identity, up to a limit.
pub(super) fn summarize(znodes: &[SourceZnode]) -> Vec<String> {
    let mut usages: BTreeMap<AclObstacle, AclUsage<'_>> = BTreeMap::new();
    for node in znodes {
        let entries = node.acl.as_deref().unwrap_or_default().iter();
        let identities: BTreeSet<_> = entries
            .filter_map(|entry| Some((AclObstacle::of(entry)?, (&*entry.scheme, &*entry.id))))
            .collect();
        for (obstacle, identity) in identities {
            let usage = usages.entry(obstacle).or_default();
            if usage.listed.len() < IDENTITIES_MAX || usage.listed.contains_key(&identity) {
                usage.listed.entry(identity).or_insert((0, &node.path)).0 += 1;
            } else {
                usage.unlisted += 1;
            }
        }
    }
    let mut warnings = Vec::new();
    for (obstacle, usage) in usages {
        let advice = obstacle.advice();
        for ((scheme, id), (count, example)) in usage.listed {
            let (scheme, id, example) = (shown(scheme), shown(id), shown(example));
            let znodes = match count {
                1 => format!("the ACL of {example}"),
                _ => format!("the ACLs of {count} znodes, such as {example}"),
            };
            warnings.push(format!("`{scheme}:{id}` is in {znodes}: {advice}"));
        }
        if usage.unlisted > 0 {
            let count = usage.unlisted;
            warnings.push(format!(
                "further ACL entries ({count}) name other identities: {advice}"
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn znode(path: &str, identities: &[(&str, &str)]) -> SourceZnode {
        let entry = |(scheme, id): &(&str, &str)| Acl {
            permissions: 1,
            scheme: (*scheme).to_owned(),
            id: (*id).to_owned(),
        };
        SourceZnode {
            path: path.to_owned(),
            acl: Some(identities.iter().map(entry).collect()),
            ..SourceZnode::default()
        }
    }

    #[test]
    fn identities_are_reported_with_a_count_and_an_example() {
        let kafka = ("sasl", "kafka");
        let warnings = summarize(&[
            znode(
                "/",
                &[("world", "anyone"), ("digest", "a:b"), ("ip", "::1")],
            ),
            znode("/a", &[kafka, kafka, ("x509", "CN=ann")]),
            znode("/b", &[kafka, ("sasl", "hbase/h@REALM"), ("token", "a\nb")]),
        ]);
        let expected = [
            "`token:a\\nb` is in the ACL of /b: no client",
            "`sasl:hbase/h@REALM` is in the ACL of /b: Kerberos",
            "`sasl:kafka` is in the ACLs of 2 znodes, such as /a: a client needs a Caucus user",
            "`x509:CN=ann` is in the ACL of /a: a client needs mutual TLS",
        ];
        assert_eq!(warnings.len(), expected.len(), "{warnings:?}");
        for (warning, start) in warnings.iter().zip(expected) {
            assert!(warning.starts_with(start), "{warning}");
        }
    }

    #[test]
    fn many_identities_do_not_hide_another_obstacle() {
        let user = |number| znode("/a", &[("sasl", &format!("{number:01000}"))]);
        let mut znodes: Vec<SourceZnode> = (0..100).map(user).collect();
        znodes.push(znode("/b", &[("token", "t")]));
        let warnings = summarize(&znodes);
        assert_eq!(warnings.len(), IDENTITIES_MAX + 2);
        assert!(warnings[0].contains("token:t"));
        assert!(warnings[IDENTITIES_MAX + 1].contains("(90)"));
        assert!(warnings.iter().all(|warning| warning.len() < 400));
    }
}
