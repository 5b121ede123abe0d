//! Makes the retries of a write safe if its handler does not store the idempotency key.

mod detached;
mod replay;
mod seals;

pub(crate) use self::detached::{AbandonedWrites, ClientDisconnect};
pub(crate) use self::replay::ResponseRecorder;
