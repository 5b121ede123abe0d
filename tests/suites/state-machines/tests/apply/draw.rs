//! Converts the bytes of a step into choices. Each type has a few ordinary values, and its boundary values.

use std::collections::BTreeSet;

use bytes::Bytes;
use caucus_api::shard::Lease;
use prost::Message;

pub(crate) type KindSet = BTreeSet<&'static str>;

/// The choices of one step. After its last byte, every choice is the first alternative.
pub(crate) struct StepChoices<'a> {
    bytes: std::slice::Iter<'a, u8>,
    /// The current revision or epoch.
    pub(crate) now: u64,
    /// The lease with the ID 1, or the default.
    pub(crate) lease: Lease,
    /// Whether routing rules keep `/a/` in one vnode, and spread a part of the znode tree.
    pub(crate) has_custom_rules: bool,
    /// The variants that the step has generated.
    pub(crate) kinds: Vec<&'static str>,
}

/// An enum with a generator for each variant.
pub(crate) trait Variants: Sized {
    /// The weight and the name of each variant.
    const KINDS: &[(u8, &str)];
    fn kind_name(&self) -> &'static str;
    fn generate(d: &mut StepChoices<'_>) -> Self;
}

/// Implements [`Variants`]. A missing variant is a compile error. A variant after `except` is never generated.
macro_rules! variants {
    ($type:ident, $d:ident: $($weight:literal $name:ident $(($($value:expr),*))? $({$($fields:tt)*})?),+
        $(; except $($other:ident),+)?) => {
        impl $crate::draw::Variants for $type {
            const KINDS: &[(u8, &str)] = &[$(($weight, concat!(stringify!($type), "::", stringify!($name)))),+];

            fn kind_name(&self) -> &'static str {
                match self {
                    $(Self::$name { .. } => concat!(stringify!($type), "::", stringify!($name)),)+
                    $($(Self::$other { .. } => stringify!($other),)+)?
                }
            }

            fn generate($d: &mut $crate::draw::StepChoices<'_>) -> Self {
                let name = $d.weighted(Self::KINDS);
                $(if name == concat!(stringify!($type), "::", stringify!($name)) {
                    return Self::$name $(($($value),*))? $({$($fields)*})?;
                })+
                unreachable!("{name} is a variant")
            }
        }
    };
}
pub(crate) use variants;

impl StepChoices<'_> {
    pub(crate) fn new(bytes: &[u8], now: u64) -> StepChoices<'_> {
        StepChoices {
            bytes: bytes.iter(),
            now,
            lease: Lease::default(),
            has_custom_rules: false,
            kinds: Vec::new(),
        }
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        self.bytes.next().map_or(0, |byte| usize::from(*byte) % end)
    }

    pub(crate) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == count - 1
    }

    pub(crate) fn flag(&mut self) -> bool {
        self.one_in(2)
    }

    pub(crate) fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        values[self.below(values.len())]
    }

    pub(crate) fn weighted(&mut self, kinds: &[(u8, &'static str)]) -> &'static str {
        let mut names = kinds
            .iter()
            .flat_map(|(weight, name)| std::iter::repeat_n(*name, usize::from(*weight)));
        let name = names
            .nth(self.below(kinds.iter().map(|it| usize::from(it.0)).sum()))
            .unwrap();
        self.kinds.push(name);
        name
    }

    pub(crate) fn variant<T: Variants>(&mut self) -> T {
        T::generate(self)
    }

    /// Returns the default, except in one of eight choices.
    pub(crate) fn rarely<T: Default>(&mut self, make: impl FnOnce(&mut Self) -> T) -> T {
        if self.one_in(8) {
            make(self)
        } else {
            T::default()
        }
    }

    pub(crate) fn mostly<T>(&mut self, make: impl FnOnce(&mut Self) -> T) -> Option<T> {
        (!self.one_in(16)).then(|| make(self))
    }

    pub(crate) fn list<T>(&mut self, mut make: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.pick(&[0, 1, 1, 1, 1, 1, 2, 3]))
            .map(|_| make(self))
            .collect()
    }

    /// Like `list`, but sometimes repeats the items, up to 1,024 items or 64 KiB.
    pub(crate) fn long_list<T: Message + Clone>(
        &mut self,
        make: impl FnMut(&mut Self) -> T,
    ) -> Vec<T> {
        let items = self.list(make);
        if !(self.one_in(256) && self.one_in(4)) {
            return items;
        }
        let bytes = items.iter().map(T::encoded_len).max().unwrap_or(0) + 64;
        items.into_iter().cycle().take((64 << 10) / bytes).collect()
    }

    pub(crate) fn u64(&mut self) -> u64 {
        match self.below(4) {
            0 => self.below(4) as u64,
            1 => self
                .now
                .saturating_add(1)
                .saturating_sub(self.below(8) as u64),
            2 => (1 << self.pick(&[8, 16, 31, 32, 53, 62, 63])) + 1 - self.below(3) as u64,
            _ => u64::MAX - self.pick(&[0, 0, 0, 1]),
        }
    }

    /// Returns the usual value, or sometimes any other.
    pub(crate) fn usually(&mut self, value: u64) -> u64 {
        if self.one_in(16) { self.u64() } else { value }
    }

    /// Returns one of the IDs from 1 to `count`, or sometimes any other.
    pub(crate) fn id(&mut self, count: usize) -> u64 {
        let id = self.below(count) as u64 + 1;
        self.usually(id)
    }

    pub(crate) fn u32(&mut self) -> u32 {
        self.u64() as u32
    }

    pub(crate) fn i32(&mut self) -> i32 {
        self.u64() as i32
    }

    pub(crate) fn i64(&mut self) -> i64 {
        self.u64() as i64
    }

    /// Returns a value of a protobuf enum with `count` values, or sometimes an unknown one.
    pub(crate) fn code(&mut self, count: usize) -> i32 {
        self.id(count).wrapping_sub(1) as i32
    }

    pub(crate) fn text(&mut self) -> String {
        match self.below(32) {
            31 => "n".repeat(self.pick(&[63, 64, 255, 256, 257, 60_000])),
            29 | 30 => self.pick(&["", "\0", " ", "é\u{202e}", "/"]).to_owned(),
            other => ["root", "a"][other % 2].to_owned(),
        }
    }

    pub(crate) fn key(&mut self) -> Bytes {
        let keys: &[&[u8]] = match self.below(32) {
            31 => return vec![b'/'; self.pick(&[4075, 4076, 4096, 4097])].into(),
            30 => return caucus_state::leases::lock_key(self.id(2)),
            27.. => &[
                b"",
                b"\0",
                b"\xff",
                b"\xff\xff",
                b"/",
                b"/a/\0",
                b"/a/\xff",
                b"/{",
                b"/@zk/",
                b"/@zk//",
            ],
            24.. => &[
                b"/@zk/t/",
                b"/@zk/t0",
                b"/@zk/t/\0/root",
                b"/@zk/t/\0/journal",
            ],
            18.. => &[b"/@zk/t/a", b"/@zk/t/a/", b"/@zk/t/a/b"],
            _ => &[b"/a/", b"/a/a", b"/a/b", b"/b/", b"/a/00000000000000000000"],
        };
        Bytes::from_static(self.pick(keys))
    }

    pub(crate) fn value(&mut self) -> Bytes {
        use caucus_api::limits::{VALUE_BYTES_MAX, ZNODE_BYTES_MAX};
        match self.below(256) {
            255 if self.one_in(32) => {
                vec![0; self.pick(&[VALUE_BYTES_MAX, ZNODE_BYTES_MAX]) + self.below(2)].into()
            }
            fill @ 176.. => vec![fill as u8; self.pick(&[1023, 1024, 1025, 5000])].into(),
            128.. => self.pick(&["", "-0", "-", "{ \"a\\", "\0"]).into(),
            _ => self.i64().to_string().into(),
        }
    }
}
