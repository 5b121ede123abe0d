//! Simulated power loss for RocksDB: a child process writes and is killed, and its files are then cut back to the
//! synced data.

use crate::life::{Coverage, CrashPlan, Subject, Then};
use crate::model::{self, Contents, RecoveryModel, ReportedProgress};
use caucus_engine::rocks::{Options, RocksEngine};
use caucus_engine::{Engine, Space};
use caucus_power::random::Random;
use caucus_power::{Loss, Power, variable};
use rustix::process::{Signal, getpid, kill_process};
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, mpsc};
use tempfile::TempDir;

/// The environment variables of the child process.
const DIR: &str = "LIFE_DIR";
const PROGRESS_FILE: &str = "LIFE_TOLD";
const SEED: &str = "LIFE_SEED";
const LIFE: &str = "LIFE_NUMBER";
const COUNT: &str = "LIFE_COUNT";

pub(crate) struct Rocks {
    power: Power,
    /// Planted bug: syncs of files with this suffix are skipped.
    lie: Option<&'static str>,
    /// The power loss model. `None` picks any model that a database must tolerate.
    loss: Option<Loss>,
    life: u64,
    directory: TempDir,
}

/// Returns small sizes, so that a few hundred batches cause flushes and compactions.
fn options() -> Options {
    Options {
        write_buffer_bytes: 64 << 10,
        write_buffers_bytes: 192 << 10,
        wal_bytes_max: 256 << 10,
        table_bytes: 64 << 10,
        level_bytes: 256 << 10,
        ..Options::default()
    }
}

impl Rocks {
    pub(crate) fn new(lie: Option<&'static str>) -> Rocks {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let root = directory.path();
        let power = Power::watch(&root.join("data"), &root.join("power")).expect("a new directory");
        Rocks {
            power,
            lie,
            loss: None,
            life: 0,
            directory,
        }
    }

    pub(crate) fn losing(loss: Loss) -> Rocks {
        Rocks {
            loss: Some(loss),
            ..Rocks::new(None)
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }
}

impl Subject for Rocks {
    fn run(
        &mut self,
        model: &RecoveryModel,
        plan: &CrashPlan,
        coverage: &mut Coverage,
    ) -> ReportedProgress {
        let reported = self.path("told");
        // The file must exist even if the child crashes before it reports anything.
        File::create(&reported).expect("failed to create the progress file");
        let mut command =
            Command::new(std::env::current_exe().expect("failed to find the test executable"));
        command.args([
            "--exact",
            "rocks::a_process_that_dies",
            "--ignored",
            "--nocapture",
        ]);
        command.envs(self.power.env());
        command
            .env(DIR, self.path("data"))
            .env(PROGRESS_FILE, &reported);
        command
            .env(SEED, model.seed.to_string())
            .env(LIFE, self.life.to_string());
        command.env(COUNT, model.count.to_string());
        if let Some(moment) = plan.crashes_at {
            command.env(variable::AT, moment.to_string());
        }
        if let Some(lie) = self.lie {
            command.env(variable::LIE, lie);
        }
        let ended = command
            .stdout(Stdio::null())
            .output()
            .expect("failed to start the child process");
        let output = String::from_utf8_lossy(&ended.stderr);
        assert_eq!(ended.status.signal(), Some(9), "{}: {output}", ended.status);
        let mut random = Random::nth(model.seed ^ 0x6375_7473, self.life);
        let loss = self.loss.unwrap_or_else(|| Loss::one(&mut random));
        let lost = self.power.cut(&self.path("data"), loss, &mut random);
        let lost = lost.expect("failed to apply the power loss");
        coverage.names_lost += u64::from(lost.names > 0);
        self.life += 1;
        read_progress(&reported, model.count)
    }

    /// Opens a copy, so that repairs made by the open do not help the next run.
    fn contents(&mut self) -> Result<Contents, String> {
        let copy = self.path("copy");
        copy_directory(&self.path("data"), &copy);
        let engine =
            RocksEngine::open(&copy, options()).map_err(|error| format!("open: {error}"))?;
        let found = model::contents(&engine).map_err(|error| format!("read: {error}"));
        drop(engine);
        fs::remove_dir_all(&copy).expect("failed to remove the copy");
        found
    }
}

/// Parses the progress file, with the lines `written N` (before each batch), `synced N` and `flushed N`.
fn read_progress(path: &Path, before: u64) -> ReportedProgress {
    let mut reported = ReportedProgress {
        written: before,
        ..ReportedProgress::default()
    };
    for line in fs::read_to_string(path)
        .expect("failed to read the progress file")
        .lines()
    {
        let (what, number) = line.split_once(' ').expect("the line has two fields");
        let number: u64 = number.parse().expect("a number");
        match what {
            "written" => reported.written = number,
            "flushed" => reported.flushed = number,
            _ => reported.synced = reported.synced.max(number),
        }
    }
    reported
}

pub(crate) fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("create");
    for entry in fs::read_dir(from).expect("list") {
        let entry = entry.expect("entry");
        let target = to.join(entry.file_name());
        match entry.file_type().expect("type").is_dir() {
            true => copy_directory(&entry.path(), &target),
            false => _ = fs::copy(entry.path(), target).expect("copy"),
        }
    }
}

fn number(name: &str) -> u64 {
    let text = std::env::var(name).expect("the parent sets the variable");
    text.parse().expect("a number")
}

/// Appends a progress line without buffering, because the next system call may kill the process.
fn report_progress(mut file: &File, what: &str, number: u64) {
    let line = format!("{what} {number}\n");
    file.write_all(line.as_bytes())
        .expect("failed to write the progress file");
}

#[test]
#[ignore = "child process of the crash recovery tests"]
fn a_process_that_dies() {
    let path = std::env::var(PROGRESS_FILE).expect("the parent sets the variable");
    let reported = OpenOptions::new().append(true).open(path);
    let reported = Arc::new(reported.expect("the parent creates the progress file"));
    let directory = std::env::var(DIR).expect("the parent sets the variable");
    let engine = RocksEngine::open(directory, options()).expect("open");
    // Every second seed stores the larger values in blob files.
    if number(SEED) % 2 == 1 {
        engine.enable_blob_files();
    }
    let begun = number(COUNT);
    let found = model::contents(&engine).expect("read");
    assert_eq!(
        model::count(&found, Space::Log),
        begun,
        "the child must recover as many batches as the parent did"
    );
    let (seed, plan) = (number(SEED), CrashPlan::new(number(SEED), number(LIFE)));
    let write = |batch| engine.write(batch).expect("write");
    let made = model::stored(&found, Space::State, model::MADE);
    (made..begun).for_each(|again| write(model::unlogged(seed, again)));
    for (before, then) in (begun..).zip(plan.steps) {
        let count = before + 1;
        report_progress(&reported, "written", count);
        write(model::batch(seed, before, model::flushed(&engine)));
        write(model::unlogged(seed, before));
        let (sender, synced) = mpsc::channel();
        if matches!(then, Then::Sync | Then::SyncAndWait) {
            let reported = Arc::clone(&reported);
            engine.sync(Box::new(move |outcome| {
                outcome.expect("sync");
                report_progress(&reported, "synced", count);
                let _ = sender.send(());
            }));
        }
        match then {
            Then::SyncAndWait => synced.recv().expect("called"),
            Then::Compact => _ = engine.compact().expect("compact"),
            Then::Flush => {
                engine.flush().expect("flush");
                report_progress(&reported, "flushed", count);
            }
            Then::Nothing | Then::Sync => {}
        }
    }
    kill_process(getpid(), Signal::KILL).expect("failed to kill the process");
}
