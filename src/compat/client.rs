//! Released names inside `client`.

use std::time::Duration;

use crate::client::Client;

#[doc(hidden)]
impl Client {
    /// The released name of [`Client::retry_for`].
    #[must_use]
    pub fn patience(self, patience: Duration) -> Self {
        self.retry_for(patience)
    }
}
