//! Standard error. A lost message neither interrupts a command, which may hold a lock, nor changes its exit code.

use std::io::{Write as _, stderr};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::fatal::Fatal;
use crate::log_queue::STDERR;

static IS_QUEUED: AtomicBool = AtomicBool::new(false);

/// Runs work that a stalled reader must not block, such as keepalives. Another thread writes the messages meanwhile.
pub async fn queued<T>(work: impl Future<Output = T>) -> T {
    IS_QUEUED.store(true, Ordering::Relaxed);
    let result = work.await;
    IS_QUEUED.store(false, Ordering::Relaxed);
    STDERR.settle();
    result
}

/// Writes a message as it is.
pub fn write(text: &str) {
    static WRITER: Once = Once::new();
    // No stream remains on which to report a failure.
    if IS_QUEUED.load(Ordering::Relaxed) {
        WRITER.call_once(|| drop(STDERR.start(stderr(), drop)));
        _ = (&STDERR).write_all(text.as_bytes());
    } else {
        _ = stderr().write_all(text.as_bytes());
    }
}

/// Writes a message and a line break.
pub fn write_line(text: &str) {
    write(&format!("{text}\n"));
}

/// Writes a question. A failure is fatal, because the user cannot answer an invisible question.
pub fn write_prompt(question: &str) -> Result<(), Fatal> {
    let written = stderr().write_all(question.as_bytes());
    written.map_err(|error| Fatal::failed(format!("standard error: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_reader_does_not_block_queued_work() {
        let stall = stderr().lock();
        let (sender, receiver) = std::sync::mpsc::channel();
        let worker = std::thread::spawn(move || {
            crate::block_on_main_thread(queued(async {
                write("\n");
                sender.send(()).unwrap();
            }));
        });
        let continued = receiver.recv_timeout(std::time::Duration::from_secs(30));
        drop(stall);
        worker.join().unwrap();
        assert_eq!(continued, Ok(()));
    }
}
