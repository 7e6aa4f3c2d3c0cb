//! Locks a mutex, also after a panic of its last holder.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Ignores poisoning, so that the panic of one task does not spread to all that share the value.
/// The caller must not make an update that can panic halfway.
pub(crate) fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
