//! Atomically replaceable `Arc`s.

use std::sync::Arc;

use arc_swap::{Guard, RefCnt};

use crate::pause::{between_pauses, pause_point};

/// [`arc_swap::ArcSwapAny`] with pause points.
#[derive(Debug, Default)]
pub struct ArcSwapAny<T: RefCnt>(arc_swap::ArcSwapAny<T>);
/// An atomic `Arc<T>`.
pub type ArcSwap<T> = ArcSwapAny<Arc<T>>;
/// An atomic `Option<Arc<T>>`.
pub type ArcSwapOption<T> = ArcSwapAny<Option<Arc<T>>>;

impl<T: RefCnt> ArcSwapAny<T> {
    /// Creates the variable.
    #[inline]
    pub fn new(value: T) -> Self {
        Self(arc_swap::ArcSwapAny::new(value))
    }

    /// Borrows the value for a short time.
    #[inline]
    #[track_caller]
    pub fn load(&self) -> Guard<T> {
        pause_point();
        self.0.load()
    }

    /// Clones the pointer.
    #[inline]
    #[track_caller]
    pub fn load_full(&self) -> T {
        pause_point();
        self.0.load_full()
    }

    /// Replaces the value.
    #[inline]
    #[track_caller]
    pub fn store(&self, value: T) {
        between_pauses!(self.0.store(value))
    }

    /// Replaces the value and returns the previous one.
    #[inline]
    #[track_caller]
    pub fn swap(&self, value: T) -> T {
        between_pauses!(self.0.swap(value))
    }

    /// Stores the result of `update`, which runs again after a conflict, and returns the previous value.
    #[inline]
    #[track_caller]
    pub fn rcu<R: Into<T>>(&self, update: impl FnMut(&T) -> R) -> T {
        between_pauses!(self.0.rcu(update))
    }
}

impl<T> ArcSwap<T> {
    /// Creates the variable with a new `Arc`.
    #[inline]
    pub fn from_pointee(value: T) -> Self {
        Self::new(Arc::new(value))
    }
}

impl<T> ArcSwapOption<T> {
    /// Creates the variable with `None`.
    #[inline]
    pub fn empty() -> Self {
        Self::new(None)
    }
}
