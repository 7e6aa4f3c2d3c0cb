//! Lets the start of a node wait for an earlier start or stop in the same place, whose caller has given up.
//!
//! Both go on for a while, and hold the data directory or the port meanwhile.

use crate::proto::base::mutex::lock;
use std::sync::{Arc, Mutex, Weak};

use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

/// The places of this process that are in use, by their names.
static PLACES: Mutex<Vec<(String, Weak<AsyncMutex<()>>)>> = Mutex::new(Vec::new());

/// A data directory, an address, or a machine of a test. Clones are the same place.
#[derive(Clone, Debug, Default)]
pub(crate) struct Place(Arc<AsyncMutex<()>>);

/// Other starts wait until this is dropped.
pub(crate) type PlaceGuard = OwnedMutexGuard<()>;

impl Place {
    pub fn named(name: String) -> Self {
        let mut places = lock(&PLACES);
        places.retain(|(_, lock)| lock.strong_count() > 0);
        let known =
            places.iter().filter(|(other, _)| *other == name).find_map(|(_, lock)| lock.upgrade());
        Self(known.unwrap_or_else(|| {
            let lock = Arc::default();
            places.push((name, Arc::downgrade(&lock)));
            lock
        }))
    }

    pub async fn lock(&self) -> PlaceGuard {
        Arc::clone(&self.0).lock_owned().await
    }

    /// None while a start has the lock. That start finds the place taken, and fails.
    pub fn try_lock(&self) -> Option<PlaceGuard> {
        Arc::clone(&self.0).try_lock_owned().ok()
    }
}
