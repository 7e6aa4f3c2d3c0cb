//! The state that the routes of the store share.

use super::long_requests::LongRequests;
use super::open_views::OpenViews;
use crate::node::PeerHandle;

pub struct StoreRoutes {
    pub peer: PeerHandle,
    pub long_requests: LongRequests,
    pub views: OpenViews,
}
