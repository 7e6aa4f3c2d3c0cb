//! Lets the start of a node wait for an earlier start or stop in the same place, whose caller has
//! given up.
//!
//! Such a start or stop goes on for a while, and holds the data directory or the port meanwhile.

use crate::proto::base::mutex::lock;
use std::sync::{Arc, Mutex, Weak};

use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

/// The places of this process that are in use.
static PLACES: Mutex<Vec<NamedPlace>> = Mutex::new(Vec::new());

struct NamedPlace {
    name: String,
    lock: Weak<AsyncMutex<()>>,
}

/// A node's *place*: its machine in a test, its data directory, or else its address. Clones are the
/// same place.
#[derive(Clone, Debug, Default)]
pub(crate) struct Place(Arc<AsyncMutex<()>>);

/// Other starts wait until this is dropped.
pub(crate) type PlaceGuard = OwnedMutexGuard<()>;

impl Place {
    /// The place with this name. It is created if none is in use.
    pub(crate) fn named(name: String) -> Self {
        let mut places = lock(&PLACES);
        places.retain(|place| place.lock.strong_count() > 0);

        let known =
            places.iter().filter(|place| place.name == name).find_map(|place| place.lock.upgrade());
        if let Some(lock) = known {
            return Self(lock);
        }

        let lock = Arc::default();
        places.push(NamedPlace { name, lock: Arc::downgrade(&lock) });
        Self(lock)
    }

    pub(crate) async fn lock(&self) -> PlaceGuard {
        Arc::clone(&self.0).lock_owned().await
    }

    /// None while a start has the lock. That start finds the place taken, and fails.
    pub(crate) fn try_lock(&self) -> Option<PlaceGuard> {
        Arc::clone(&self.0).try_lock_owned().ok()
    }
}
