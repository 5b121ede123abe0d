//! The tables of a column family by level, and the inputs that a compaction of them has.

use bytes::Bytes;
use rocksdb::LiveFile;

/// RocksDB's default number of levels is seven.
pub(super) const LAST_LEVEL: usize = 6;
/// The size ratio of adjacent levels.
const LEVEL_RATIO: u64 = 10;

/// The size and the inclusive bounds of one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Table {
    pub(super) bytes: u64,
    pub(super) first: Bytes,
    pub(super) last: Bytes,
}

/// Tables that a step can only take together: one table of level 0, or neighbours that share a boundary key. A range
/// tombstone that a snapshot keeps joins all tables of its range in this way.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TableRun {
    pub(super) names: Vec<String>,
    pub(super) tables: Vec<Table>,
    pub(super) bytes: u64,
    pub(super) entries: u64,
    pub(super) has_tombstones: bool,
    /// The bounds of the keys and the range tombstones, both included.
    pub(super) first: Bytes,
    pub(super) last: Bytes,
}

impl TableRun {
    /// The union of several runs.
    pub(super) fn union(runs: &[TableRun]) -> TableRun {
        let mut union = runs.first().cloned().unwrap_or_default();
        runs.iter().skip(1).for_each(|run| union.absorb(run));
        union
    }

    fn absorb(&mut self, other: &TableRun) {
        self.names.extend_from_slice(&other.names);
        self.tables.extend_from_slice(&other.tables);
        self.bytes += other.bytes;
        self.entries += other.entries;
        self.has_tombstones |= other.has_tombstones;
        self.first = (&self.first).min(&other.first).clone();
        self.last = (&self.last).max(&other.last).clone();
    }

    pub(super) fn overlaps(&self, first: &[u8], last: &[u8]) -> bool {
        self.first[..] <= *last && *first <= self.last[..]
    }
}

pub(super) fn total_bytes(runs: &[TableRun]) -> u64 {
    runs.iter().map(|run| run.bytes).sum()
}

/// The runs of each level. Level 0 starts with the oldest table, and the other levels are sorted by key.
#[derive(Clone, Debug, Default)]
pub(super) struct Levels(pub(super) [Vec<TableRun>; LAST_LEVEL + 1]);

impl Levels {
    /// RocksDB lists level 0 from the newest table on, and the other levels by key.
    pub(super) fn new(files: &[LiveFile], family: &str) -> Levels {
        let mut levels = Levels::default();
        for file in files.iter().filter(|it| it.column_family_name == family) {
            let key = |key: &Option<Vec<u8>>| Bytes::from(key.clone().unwrap_or_default());
            let (bytes, first, last) = (file.size as u64, key(&file.start_key), key(&file.end_key));
            let run = TableRun {
                names: vec![file.name.clone()],
                bytes,
                entries: file.num_entries,
                has_tombstones: file.num_deletions > 0,
                first: first.clone(),
                last: last.clone(),
                tables: vec![Table { bytes, first, last }],
            };
            let runs = &mut levels.0[file.level as usize];
            match runs.last_mut() {
                Some(previous) if file.level > 0 && previous.last >= run.first => {
                    previous.absorb(&run);
                }
                _ => runs.push(run),
            }
        }
        levels.0[0].reverse();
        levels
    }

    /// The runs of a sorted level that overlap the keys from `first` to `last`.
    pub(super) fn overlapping(&self, level: usize, first: &[u8], last: &[u8]) -> &[TableRun] {
        let runs = &self.0[level];
        let runs = &runs[runs.partition_point(|run| run.last[..] < *first)..];
        &runs[..runs.partition_point(|run| run.first[..] <= *last)]
    }

    /// The level into which a run of `level` merges, and the runs that it overlaps there.
    pub(super) fn below(&self, level: usize, run: &TableRun) -> (usize, &[TableRun]) {
        let lower = level + 1..=LAST_LEVEL;
        let mut overlaps = lower.map(|it| (it, self.overlapping(it, &run.first, &run.last)));
        let found = overlaps.find(|(_, runs)| !runs.is_empty());
        found.unwrap_or((LAST_LEVEL, &[]))
    }

    /// The input of RocksDB's compaction of level 0, which no option limits: that level and the whole base level. The base
    /// level is an empty one while the target of the first occupied level exceeds `base_bytes_max`.
    pub(super) fn level0_input_bytes(&self, base_bytes_max: u64) -> u64 {
        let sizes = self.0.each_ref().map(|runs| total_bytes(runs));
        let largest = sizes[1..].iter().copied().max().unwrap_or(0);
        let is_base = |level: &usize| {
            largest / LEVEL_RATIO.pow((LAST_LEVEL - level) as u32) <= base_bytes_max || *level == 1
        };
        let occupied = (1..=LAST_LEVEL).find(|level| sizes[*level] > 0);
        sizes[0] + occupied.filter(is_base).map_or(0, |level| sizes[level])
    }

    /// The smallest input with which RocksDB can compact each table below level 0. Unlike a step, RocksDB's own compactions
    /// separate the tables that a range tombstone joins.
    pub(super) fn input_bytes(&self) -> impl Iterator<Item = u64> {
        (1..=LAST_LEVEL).flat_map(move |level| {
            let lower = Vec::from_iter(self.tables(level + 1));
            self.tables(level).map(move |table| {
                let from = &lower[lower.partition_point(|it| it.last < table.first)..];
                let overlapping = from.iter().take_while(|it| it.first <= table.last);
                table.bytes + overlapping.map(|it| it.bytes).sum::<u64>()
            })
        })
    }

    fn tables(&self, level: usize) -> impl Iterator<Item = &Table> {
        let runs = self.0.get(level).into_iter().flatten();
        runs.flat_map(|run| &run.tables)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(level: i32, size: usize, first: u8, last: u8) -> LiveFile {
        LiveFile {
            column_family_name: "state".to_owned(),
            name: format!("{level}-{first}"),
            size,
            level,
            start_key: Some(vec![first]),
            end_key: Some(vec![last]),
            num_entries: 1,
            num_deletions: 0,
        }
    }

    #[test]
    fn adjoining_tables_form_one_run_but_separate_inputs() {
        let files = [
            file(0, 1, 1, 9),
            file(0, 2, 0, 9),
            file(5, 10, 2, 3),
            file(5, 20, 7, 7),
            file(6, 100, 0, 2),
            file(6, 200, 3, 4),
            file(6, 400, 4, 6),
            file(6, 800, 8, 9),
        ];
        let levels = Levels::new(&files, "state");
        assert_eq!(levels.0[0][0].names, ["0-0"]);
        assert_eq!(
            Vec::from_iter(levels.input_bytes()),
            [310, 20, 100, 200, 400, 800]
        );
        assert_eq!(total_bytes(levels.overlapping(6, &[3], &[3])), 600);
        assert_eq!(levels.overlapping(6, &[3], &[3])[0].entries, 2);
        assert_eq!(levels.below(0, &levels.0[0][0]).0, 5);
        assert_eq!(levels.level0_input_bytes(150), 33);
        assert_eq!(levels.level0_input_bytes(149), 3);
    }
}
