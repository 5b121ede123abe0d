//! Connects [`caucus_activity`] to the process: its peer port and its data directory.

mod event_file;
mod recorder;
mod sources;

pub(super) use self::recorder::ActivityRecorder;
