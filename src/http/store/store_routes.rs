//! The state that the routes of the store share.

use tokio::sync::Semaphore;

use crate::http::guards::long_requests::LongRequests;
use crate::http::guards::open_views::OpenViews;
use crate::node::{PeerHandle, Store};

pub(crate) struct StoreRoutes {
    pub peer: PeerHandle,
    pub long_requests: LongRequests,
    pub views: OpenViews,
    /// The one permit for an import to keep values in memory until it has pruned. They may take as
    /// many bytes as the store.
    pub postponing: Semaphore,
}

impl StoreRoutes {
    pub(crate) fn new(peer: PeerHandle, long_requests: LongRequests) -> Self {
        Self { peer, long_requests, views: OpenViews::default(), postponing: Semaphore::new(1) }
    }

    /// The store, for a write.
    pub(crate) fn store(&self) -> Store {
        self.peer.store().reporting_unconfirmed()
    }
}
