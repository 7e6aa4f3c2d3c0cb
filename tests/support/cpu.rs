//! Keeps tests that saturate the processors away from a measurement that they would distort.

use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

static PROCESSORS: RwLock<()> = RwLock::new(());

/// Marks a test as a heavy load while the guard lives. Call it once, at the start of the test.
pub fn heavy_load() -> RwLockReadGuard<'static, ()> {
    PROCESSORS.read().unwrap_or_else(PoisonError::into_inner)
}

/// Waits until no heavy load runs, and lets none start while the guard lives.
pub fn without_heavy_load() -> RwLockWriteGuard<'static, ()> {
    PROCESSORS.write().unwrap_or_else(PoisonError::into_inner)
}
