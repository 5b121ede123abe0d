//! The generator of awkward, legal names for property, model, simulator and differential tests.
//!
//! Most defects need related names, such as `orders`, `orders/x` and `orders-dlq`, so the generator returns a whole set:
//!
//! ```text
//!   NameProfile::KEY.names(seed, 16)                      byte strings
//!   NameProfile::RECIPE.bytes_max(200).texts(seed, 4)     strings that leave room for a prefix
//! ```
//!
//! The module is not in `caucus-fuzz`, because that crate's allocator conflicts with those of the simulator and the models.

/// Each list separates its items by `|`.
const STEMS: &[u8] = b"orders|a|k1|Job|0|caf\xc3\xa9|/app/orders|/a/b/c|/a|app/a";
/// Suffixes that sort between `NAME` and `NAME/`.
const BELOW_SLASH: &[u8] = b"-dlq|-|.|.v2| |!|\0|\0\0|\x01|%2F|%|#|+|&x=1|*|\"|\n";
/// Suffixes that sort after all of `NAME/`. `NAME0` is the end of that range.
const ABOVE_SLASH: &[u8] = b"0|0|s|_|:|?|@|\\|~|{t}|0000000001|\x7f|\xff|\xff\xff|\xc3\xa9|e\xcc\x81|\xe8\xaa\x9e|\xf0\x9f\x98\x80";
const CHILDREN: &[u8] =
    b"/x|/0|/-|/|//x|/.|/..|/...|/.x|/ |/\0|/\xff|/{t}|/@zk|/zookeeper|/\xc3\xa4";
/// Extremes of the key space, names that the product uses itself, and their neighbors.
const SPECIAL: &[u8] = b"\0|\xff|\xff\xff|/|//|.|..|...|/?|/A|@|@zk|/@|/@zk|/@zk0|/@lock|/@lock/a/|/@config/a/v/x|/@service/|\
    \0lease\0|\0lease\0\0\0\0\0\0\0\0\x01|zookeeper|zookeeper-|all|null|%2F|%00";

/// The names that a protocol allows.
#[derive(Clone, Copy, Debug)]
pub struct NameProfile {
    bytes_max: usize,
    /// The rule for the text of a name, or `None` if a name may have any bytes.
    text_rule: Option<fn(&str) -> bool>,
    has_slashes: bool,
    has_reserved: bool,
}

impl NameProfile {
    /// A key of the store and of the etcd API.
    pub const KEY: NameProfile = NameProfile {
        bytes_max: 4096,
        text_rule: None,
        has_slashes: true,
        has_reserved: true,
    };
    /// A key in a URL or in JSON. A URL needs percent-encoding.
    pub const TEXT_KEY: NameProfile = NameProfile::text(4096, |_| true);
    /// The name of a lock, a topic or another recipe object.
    pub const RECIPE: NameProfile = NameProfile::text(255, is_printable);
    /// The name of a user or a role.
    pub const ACCOUNT: NameProfile = NameProfile::RECIPE;
    /// A configuration path. The limit includes the namespace.
    pub const CONFIG_PATH: NameProfile = NameProfile::text(1024, |path| {
        is_printable(path) && !path.split('/').any(str::is_empty)
    });
    /// The path of a znode without its first `/`. The exact limit depends on the name of the tree.
    pub const ZNODE_PATH: NameProfile = NameProfile::text(4000, |path| {
        is_printable(path)
            && !path.contains(|it| matches!(it, '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..))
            && !path.split('/').any(|name| matches!(name, "" | "." | ".."))
    });
    /// The name of a service in DNS, in lower case because DNS ignores case.
    pub const DNS_LABEL: NameProfile = NameProfile::text(63, |label| {
        let is_allowed = |it| matches!(it, 'a'..='z' | '0'..='9' | '-' | '_');
        !label.starts_with('_') && label.chars().all(is_allowed)
    });

    const fn text(bytes_max: usize, rule: fn(&str) -> bool) -> NameProfile {
        NameProfile {
            bytes_max,
            text_rule: Some(rule),
            ..NameProfile::KEY
        }
    }

    /// Sets the maximum length, which some names reach.
    #[must_use]
    pub const fn bytes_max(self, bytes_max: usize) -> NameProfile {
        NameProfile { bytes_max, ..self }
    }

    /// Excludes `/`, so that each name is one segment of a path.
    #[must_use]
    pub const fn without_slashes(self) -> NameProfile {
        NameProfile {
            has_slashes: false,
            ..self
        }
    }

    /// Excludes the names under `/@`, where recipes and znodes are stored.
    #[must_use]
    pub const fn without_reserved(self) -> NameProfile {
        NameProfile {
            has_reserved: false,
            ..self
        }
    }

    /// Whether a name is legal.
    pub fn allows(&self, name: &[u8]) -> bool {
        (1..=self.bytes_max).contains(&name.len())
            && (self.has_slashes || !name.contains(&b'/'))
            && (self.has_reserved || !name.starts_with(b"/@"))
            && self
                .text_rule
                .is_none_or(|rule| std::str::from_utf8(name).is_ok_and(rule))
    }

    /// Returns distinct names that depend only on the seed. A larger count extends the same list.
    ///
    /// As far as the profile allows, the list starts with a name, its child, a sibling that sorts between those two, and a
    /// sibling that sorts after them. The eighth name has the maximum length.
    ///
    /// # Panics
    ///
    /// The maximum length is too small for that many names.
    pub fn names(&self, seed: u64, count: usize) -> Vec<Vec<u8>> {
        const ATTEMPTS: usize = 64;
        let (mut random, mut names) = (NameRandom(seed), Vec::new());
        for turn in 0..count * ATTEMPTS {
            if names.len() == count {
                break;
            }
            let name = (0..ATTEMPTS)
                .map(|_| self.candidate(&mut random, turn, &names))
                .find(|name| self.allows(name) && !names.contains(name));
            names.extend(name);
        }
        assert_eq!(names.len(), count, "the profile has too few names");
        names
    }

    /// Like [`names`](Self::names), but returns only UTF-8.
    pub fn texts(&self, seed: u64, count: usize) -> Vec<String> {
        let text_rule = self.text_rule.or(NameProfile::TEXT_KEY.text_rule);
        let names = NameProfile { text_rule, ..*self }.names(seed, count);
        names.into_iter().flat_map(String::from_utf8).collect()
    }

    fn candidate(&self, random: &mut NameRandom, turn: usize, names: &[Vec<u8>]) -> Vec<u8> {
        if names.is_empty() {
            return random.item(STEMS).to_vec();
        }
        let (base, change) = match turn {
            1..=3 => (0, turn),
            _ => (random.below(names.len()), random.below(9)),
        };
        let mut name = names[base].clone();
        match change {
            _ if names.len() % 64 == 7 => {
                name.resize(self.bytes_max, random.item(b"x|-|\0|\xff")[0])
            }
            0 | 1 => name.extend(random.item(CHILDREN)),
            2 | 4 => name.extend(random.item(BELOW_SLASH)),
            3 => name.extend(random.item(ABOVE_SLASH)),
            5 => name.truncate(name.len() - 1),
            6 => name = random.item(STEMS).to_vec(),
            7 => name = random.item(SPECIAL).to_vec(),
            // The result is the end of the name's prefix range.
            _ => {
                let last = name.len() - 1;
                name[last] = name[last].saturating_add(1);
            }
        }
        name
    }
}

fn is_printable(text: &str) -> bool {
    !text.contains(char::is_control)
}

/// SplitMix64.
struct NameRandom(u64);

impl NameRandom {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % end as u64) as usize
    }

    fn item(&mut self, list: &'static [u8]) -> &'static [u8] {
        let items: Vec<_> = list.split(|byte| *byte == b'|').collect();
        items[self.below(items.len())]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_set_has_related_names_and_a_longest_one() {
        for profile in [
            NameProfile::KEY,
            NameProfile::KEY.without_slashes().bytes_max(24),
            NameProfile::TEXT_KEY.without_reserved(),
            NameProfile::RECIPE,
            NameProfile::CONFIG_PATH,
            NameProfile::ZNODE_PATH,
            NameProfile::DNS_LABEL,
        ] {
            for seed in 0..50 {
                let names = profile.names(seed, 100);
                assert_eq!(names[..9], profile.names(seed, 9));
                assert_eq!(profile.texts(seed, 9).len(), 9);
                assert_eq!(names[7].len(), profile.bytes_max);
                assert!(names[1].starts_with(&names[0]));
                assert!(!profile.allows(b"a/b") || [0, 2, 1, 3].map(|at| &names[at]).is_sorted());
            }
        }
    }

    #[test]
    fn keys_have_every_awkward_part() {
        let names: Vec<_> = (0..50)
            .flat_map(|seed| NameProfile::KEY.names(seed, 16))
            .collect();
        for part in b"\0|\xff|/..|//|\xe8\xaa\x9e|/@lock|%2F".split(|byte| *byte == b'|') {
            let mut parts = names.iter().flat_map(|name| name.windows(part.len()));
            assert!(parts.any(|it| it == part), "{}", part.escape_ascii());
        }
    }
}
