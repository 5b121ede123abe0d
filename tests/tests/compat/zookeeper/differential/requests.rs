//! Generates requests on a few related paths, so that all kinds of znodes and watches meet.

use std::collections::BTreeSet;

use caucus_planted::NameProfile;
use caucus_tests::random::Random;
use caucus_zookeeper_wire::{
    Acl, Create, CreateTtl, Path, Read, Request, SetAcl, SetData, Versioned, WatchOf,
};

use crate::zookeeper::calls;

pub(super) const BUILT_IN: [&str; 3] = ["/", "/zookeeper", "/zookeeper/quota"];
/// The manual's limit.
const PATH_BYTES_MAX: usize = 4000;
/// Suffixes that make a path invalid. A sequence number makes some of them valid again.
const INVALID: [&str; 9] = [
    "/",
    "//",
    "//b",
    "/.",
    "/./a",
    "/x/../a",
    "/\u{1}",
    "/\u{1f600}",
    "/none/x/",
];
pub(super) const ALL: i32 = 31;
pub(super) const ALL_BUT_READ: i32 = 30;

fn entry(permissions: i32, scheme: &str, id: &str) -> Acl {
    Acl {
        permissions,
        scheme: scheme.to_owned(),
        id: id.to_owned(),
    }
}

/// Returns a request that gives everyone the same permissions.
pub(super) fn permit(path: &str, permissions: i32) -> Request {
    Request::SetAcl(SetAcl {
        path: path.to_owned(),
        acl: vec![entry(permissions, "world", "anyone")],
        version: -1,
    })
}

pub(super) struct ZkRequestGenerator {
    random: Random,
    is_at_root: bool,
    /// The generated paths and their ancestors, with each parent before its children.
    pub(super) paths: Vec<String>,
    /// The existing znodes, which include sequential ones.
    existing: Vec<String>,
}

impl ZkRequestGenerator {
    /// `top` is the parent of all paths, or empty for the root.
    pub(super) fn new(seed: u64, top: &str) -> ZkRequestGenerator {
        let profile = NameProfile::ZNODE_PATH.bytes_max(PATH_BYTES_MAX - top.len() - 1);
        let mut paths = BTreeSet::new();
        for name in profile.texts(seed, 5 + (seed % 7) as usize) {
            let path = format!("{top}/{name}/");
            let ends = path.match_indices('/').filter(|it| it.0 >= top.len());
            paths.extend(ends.map(|(end, _)| path[..end.max(1)].to_owned()));
        }
        ZkRequestGenerator {
            random: Random::nth(1, seed),
            is_at_root: top.is_empty(),
            paths: paths.into_iter().collect(),
            existing: Vec::new(),
        }
    }

    pub(super) fn below(&mut self, end: usize) -> usize {
        self.random.below(end as u64) as usize
    }

    pub(super) fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }

    pub(super) fn valid_path(&mut self) -> String {
        let paths = match self.below(4) {
            0 if !self.existing.is_empty() => &self.existing,
            _ => &self.paths,
        };
        paths[self.random.below(paths.len() as u64) as usize].clone()
    }

    fn path(&mut self) -> String {
        match self.below(24) {
            0 => self.valid_path() + self.pick(&INVALID),
            1 if self.is_at_root => self.pick(&["", "a", "//"]).to_owned(),
            2 | 3 if self.is_at_root => self.pick(&BUILT_IN).to_owned(),
            _ => self.valid_path(),
        }
    }

    fn version(&mut self) -> i32 {
        self.pick(&[-1, -1, -1, -1, -1, -1, 0, 1, 2])
    }

    fn data(&mut self) -> Option<Vec<u8>> {
        let length = self.below(5).checked_sub(1)?;
        Some(vec![self.pick(b"\0a\xff"); length])
    }

    /// Returns the open ACL in all but 9 of `choices` cases.
    fn acl(&mut self, choices: usize) -> Vec<Acl> {
        let world = |permissions| entry(permissions, "world", "anyone");
        let ann = || entry(ALL, "digest", "ann:7RJfAeIvrl4zdj6sS2fXrQHDvHM=");
        match self.below(choices) {
            0 => vec![ann()],
            1 => vec![entry(ALL, "auth", "")],
            2 => vec![world(1), entry(ALL_BUT_READ, "ip", "127.0.0.1")],
            3 => vec![entry(ALL, "magic", "x")],
            4 => Vec::new(),
            5 => vec![world(ALL), world(ALL)],
            6 => vec![world(ALL_BUT_READ)],
            7 | 8 => vec![world(self.below(32) as i32), ann()],
            _ => vec![world(ALL)],
        }
    }

    fn create(&mut self, flags: &[i32]) -> Create {
        Create {
            path: self.path(),
            data: self.data().map(Into::into),
            acl: self.acl(40),
            flags: self.pick(flags),
        }
    }

    fn versioned(&mut self) -> Versioned {
        Versioned {
            path: self.path(),
            version: self.version(),
        }
    }

    fn write(&mut self) -> Request {
        const FLAGS: [i32; 10] = [0, 0, 0, 0, 0, 1, 1, 2, 3, 9];
        match self.below(14) {
            0..=2 => Request::Create(self.create(&FLAGS)),
            3 | 4 => Request::Create2(self.create(&FLAGS)),
            5 => Request::CreateContainer(self.create(&[4])),
            6 => Request::CreateTtl(CreateTtl {
                create: self.create(&[5, 5, 6]),
                ttl_ms: 1_000_000,
            }),
            7..=10 => Request::Delete(self.versioned()),
            _ => Request::SetData(SetData {
                path: self.path(),
                data: self.data().map(Into::into),
                version: self.version(),
            }),
        }
    }

    fn multi(&mut self) -> Request {
        let count = self.below(5);
        // Most random steps fail, and would leave few transactions with several changes.
        if self.below(2) == 0 {
            let path = self.valid_path();
            let cycle = [
                calls::create(&path, self.pick(&[0, 0, 1])),
                calls::set(&path, b"new"),
                calls::delete(&path),
            ];
            let steps = cycle.into_iter().cycle().skip(self.below(3));
            return Request::Multi(steps.take(count + 1).collect());
        }
        let steps = (0..count).map(|_| match self.below(5) {
            0 => Request::Check(self.versioned()),
            _ => self.write(),
        });
        Request::Multi(steps.collect())
    }

    fn read(&mut self) -> Read {
        Read {
            path: self.path(),
            watch: self.below(3) > 0,
        }
    }

    fn watch(&mut self, kinds: &[i32]) -> WatchOf {
        WatchOf {
            path: self.valid_path(),
            kind: self.pick(kinds),
        }
    }

    fn request(&mut self) -> Request {
        match self.below(44) {
            0..=15 => self.write(),
            16..=21 => self.multi(),
            22 => Request::MultiRead(vec![
                Request::GetData(self.read()),
                Request::GetChildren(self.read()),
            ]),
            23..=26 => Request::Exists(self.read()),
            27..=29 => Request::GetData(self.read()),
            30 | 31 => Request::GetChildren(self.read()),
            32 | 33 => Request::GetChildren2(self.read()),
            34 => Request::GetAcl(Path { path: self.path() }),
            35 | 36 => Request::SetAcl(SetAcl {
                path: self.path(),
                acl: self.acl(18),
                version: self.version(),
            }),
            37 => Request::GetEphemerals(Path { path: self.path() }),
            38 => Request::GetAllChildrenNumber(Path {
                path: self.valid_path(),
            }),
            39 | 40 => Request::AddWatch(self.watch(&[0, 1])),
            41 | 42 => Request::RemoveWatches(self.watch(&[1, 2, 3, 4, 5])),
            _ => Request::CheckWatches(self.watch(&[1, 2, 3, 4, 5])),
        }
    }

    /// Returns requests to pipeline.
    pub(super) fn batch(&mut self, znodes: &BTreeSet<String>) -> Vec<Request> {
        let fitting = znodes.iter().filter(|path| path.len() <= PATH_BYTES_MAX);
        self.existing = fitting.cloned().collect();
        let (depth, mut batch) = (self.pick(&[1, 1, 1, 1, 2, 4, 8, 16, 64]), Vec::new());
        // ZooKeeper checks pipelined writes against the old ACL until a `setACL` has been applied.
        while batch.len() < depth && !matches!(batch.last(), Some(Request::SetAcl(_))) {
            batch.push(self.request());
        }
        batch
    }
}
