//! The hook through which a test suspends threads.

#[cfg(feature = "pauses")]
use std::{panic::Location, sync::OnceLock};

#[cfg(feature = "pauses")]
static HOOK: OnceLock<fn(&'static Location<'static>)> = OnceLock::new();

/// Installs the function that every pause point calls with its call site. The function must not use this crate's types.
///
/// # Panics
/// The process already has a hook.
#[cfg(feature = "pauses")]
pub fn set_pause_hook(hook: fn(&'static Location<'static>)) {
    assert!(HOOK.set(hook).is_ok(), "a process has one pause hook");
}

/// Marks an access to shared state. Only state outside this crate's types, such as RocksDB's, needs an explicit call.
#[inline]
#[track_caller]
pub fn pause_point() {
    #[cfg(feature = "pauses")]
    if HOOK.get().is_some() {
        call_hook(Location::caller());
    }
}

/// An `extern "C"` function cannot unwind, so the compiler generates no cleanup code at the pause points.
#[cfg(feature = "pauses")]
#[cold]
#[inline(never)]
extern "C" fn call_hook(site: &'static Location<'static>) {
    if let Some(hook) = HOOK.get() {
        hook(site);
    }
}

/// Evaluates a store between two pause points. A closure would add a generic instance for each use.
macro_rules! between_pauses {
    ($store:expr) => {{
        $crate::pause_point();
        let result = $store;
        $crate::pause_point();
        result
    }};
}
pub(crate) use between_pauses;
