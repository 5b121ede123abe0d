//! Per-node state of the crates that depend on this one, keyed by type.

use std::any::Any;
use std::sync::OnceLock;

/// An append-only list with at most one value of each type. A lookup of an existing value takes no lock.
#[derive(Default)]
pub(crate) struct Extensions(OnceLock<Box<Slot>>);

struct Slot {
    value: Box<dyn Any + Send + Sync>,
    next: Extensions,
}

impl Extensions {
    /// The value of type `T`, which is created on first use.
    pub(crate) fn get<T: Default + Send + Sync + 'static>(&self) -> &T {
        let slot = self.0.get_or_init(|| {
            Box::new(Slot {
                value: Box::new(T::default()),
                next: Extensions::default(),
            })
        });
        slot.value.downcast_ref().unwrap_or_else(|| slot.next.get())
    }
}

#[cfg(test)]
mod tests {

    use caucus_sync::atomic::{AtomicU8, AtomicU16, Ordering};

    use super::Extensions;

    #[test]
    fn each_type_has_one_value() {
        let extensions = Extensions::default();
        extensions.get::<AtomicU8>().store(1, Ordering::Relaxed);
        extensions.get::<AtomicU16>().store(2, Ordering::Relaxed);
        assert_eq!(extensions.get::<AtomicU8>().load(Ordering::Relaxed), 1);
        assert_eq!(extensions.get::<AtomicU16>().load(Ordering::Relaxed), 2);
    }
}
