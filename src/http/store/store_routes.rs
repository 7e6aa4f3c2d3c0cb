//! The state that the routes of the store share.

use crate::http::guards::long_requests::LongRequests;
use crate::http::guards::open_views::OpenViews;
use crate::node::{PeerHandle, Store};

pub struct StoreRoutes {
    pub peer: PeerHandle,
    pub long_requests: LongRequests,
    pub views: OpenViews,
}

impl StoreRoutes {
    /// The store, for a write.
    pub fn store(&self) -> Store {
        self.peer.store().reporting_unconfirmed()
    }
}
