//! Connects [`caucus_activity`] to the process: its metrics, its peer port and its data directory.

mod counters;
mod event_file;
mod recorder;
mod sources;

pub(super) use self::recorder::ActivityRecorder;
