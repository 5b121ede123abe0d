//! Tokio's `watch` channel with pause points. The other methods, such as those that wait, are available through `Deref`.

use std::ops::{Deref, DerefMut};

use tokio::sync::watch;
pub use tokio::sync::watch::{Ref, error};

use crate::pause::{between_pauses, pause_point};

/// Publishes the value.
#[derive(Debug, Default)]
pub struct Sender<T>(watch::Sender<T>);

/// Reads the latest value.
#[derive(Debug)]
pub struct Receiver<T>(watch::Receiver<T>);

/// Creates a channel with its first value.
pub fn channel<T>(value: T) -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = watch::channel(value);
    (Sender(sender), Receiver(receiver))
}

impl<T> Sender<T> {
    /// Creates a channel without receivers.
    #[inline]
    pub fn new(value: T) -> Self {
        Self(watch::Sender::new(value))
    }

    /// Creates a receiver that has seen the current value.
    #[inline]
    #[track_caller]
    pub fn subscribe(&self) -> Receiver<T> {
        pause_point();
        Receiver(self.0.subscribe())
    }

    /// Borrows the value under a read lock.
    #[inline]
    #[track_caller]
    pub fn borrow(&self) -> Ref<'_, T> {
        pause_point();
        self.0.borrow()
    }

    /// Publishes the value if the channel has a receiver.
    #[inline]
    #[track_caller]
    pub fn send(&self, value: T) -> Result<(), error::SendError<T>> {
        between_pauses!(self.0.send(value))
    }

    /// Publishes the value and returns the previous one.
    #[inline]
    #[track_caller]
    pub fn send_replace(&self, value: T) -> T {
        between_pauses!(self.0.send_replace(value))
    }

    /// Modifies the value and notifies the receivers.
    #[inline]
    #[track_caller]
    pub fn send_modify(&self, modify: impl FnOnce(&mut T)) {
        between_pauses!(self.0.send_modify(modify))
    }

    /// Modifies the value, and notifies the receivers if `modify` returns true.
    #[inline]
    #[track_caller]
    pub fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        between_pauses!(self.0.send_if_modified(modify))
    }
}

impl<T> Receiver<T> {
    /// Borrows the value under a read lock.
    #[inline]
    #[track_caller]
    pub fn borrow(&self) -> Ref<'_, T> {
        pause_point();
        self.0.borrow()
    }

    /// Borrows the value and marks it as seen.
    #[inline]
    #[track_caller]
    pub fn borrow_and_update(&mut self) -> Ref<'_, T> {
        pause_point();
        self.0.borrow_and_update()
    }

    /// Returns whether the value is unseen.
    #[inline]
    #[track_caller]
    pub fn has_changed(&self) -> Result<bool, error::RecvError> {
        pause_point();
        self.0.has_changed()
    }

    /// Marks the value as seen.
    #[inline]
    #[track_caller]
    pub fn mark_unchanged(&mut self) {
        pause_point();
        self.0.mark_unchanged();
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Deref for Sender<T> {
    type Target = watch::Sender<T>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Deref for Receiver<T> {
    type Target = watch::Receiver<T>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<T> DerefMut for Receiver<T> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}
