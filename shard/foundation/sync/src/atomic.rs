//! Atomic variables.

pub use std::sync::atomic::Ordering;

use crate::pause::{between_pauses, pause_point};

macro_rules! atomic {
    ($name:ident, $value:ty: $($operation:ident)*) => {
        /// The atomic type of `std` with pause points.
        #[derive(Debug, Default)]
        pub struct $name(std::sync::atomic::$name);

        impl $name {
            /// Creates the variable.
            #[inline]
            pub const fn new(value: $value) -> Self {
                Self(std::sync::atomic::$name::new(value))
            }

            /// Returns the value of an unshared variable.
            #[inline]
            pub fn into_inner(self) -> $value {
                self.0.into_inner()
            }

            /// Loads the value.
            #[inline]
            #[track_caller]
            pub fn load(&self, order: Ordering) -> $value {
                pause_point();
                self.0.load(order)
            }

            /// Stores the value.
            #[inline]
            #[track_caller]
            pub fn store(&self, value: $value, order: Ordering) {
                between_pauses!(self.0.store(value, order))
            }

            /// Stores `new` if the value is `current`, and returns the previous value.
            #[inline]
            #[track_caller]
            pub fn compare_exchange(
                &self,
                current: $value,
                new: $value,
                success: Ordering,
                failure: Ordering,
            ) -> Result<$value, $value> {
                between_pauses!(self.0.compare_exchange(current, new, success, failure))
            }

            /// Stores the result of `update`, if any, and returns the previous value.
            #[inline]
            #[track_caller]
            pub fn try_update(
                &self,
                store: Ordering,
                load: Ordering,
                update: impl FnMut($value) -> Option<$value>,
            ) -> Result<$value, $value> {
                between_pauses!(self.0.try_update(store, load, update))
            }

            $(
                /// Applies the operation and returns the previous value.
                #[inline]
                #[track_caller]
                pub fn $operation(&self, value: $value, order: Ordering) -> $value {
                    between_pauses!(self.0.$operation(value, order))
                }
            )*
        }

        impl From<$value> for $name {
            fn from(value: $value) -> Self {
                Self::new(value)
            }
        }
    };
}

atomic!(AtomicBool, bool: swap fetch_and fetch_or);
atomic!(AtomicU8, u8: swap fetch_add fetch_sub fetch_max fetch_min);
atomic!(AtomicU16, u16: swap fetch_add fetch_sub fetch_max fetch_min);
atomic!(AtomicU32, u32: swap fetch_add fetch_sub fetch_max fetch_min);
atomic!(AtomicU64, u64: swap fetch_add fetch_sub fetch_max fetch_min);
atomic!(AtomicUsize, usize: swap fetch_add fetch_sub fetch_max fetch_min);
