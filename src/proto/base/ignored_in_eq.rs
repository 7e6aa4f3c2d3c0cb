//! Values that a machine has in addition to its state, such as caches and its source of randomness.

use std::hash::{Hash, Hasher};
use std::ops::{Deref, DerefMut};

/// A value that is ignored when machines are compared. If two machines differ only in such values,
/// a model checker treats them as one state.
#[derive(Clone, Debug, Default)]
pub(crate) struct IgnoredInEq<T>(pub T);

impl<T> PartialEq for IgnoredInEq<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<T> Eq for IgnoredInEq<T> {}

impl<T> Hash for IgnoredInEq<T> {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl<T> Deref for IgnoredInEq<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for IgnoredInEq<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}
