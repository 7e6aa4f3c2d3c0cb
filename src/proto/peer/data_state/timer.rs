//! The one timer of all waits for data.

use crate::proto::base::time::Time;
use crate::proto::base::timers::Alarm;

/// The time of the next check. Each check cancels it, and each wait that still lasts sets it again.
#[derive(Debug, Default)]
pub(super) struct Timer(pub Alarm);

impl Timer {
    /// Whether a time is still to come. The state is then checked again at that time.
    pub(crate) fn waits_until(&mut self, now: Time, end: Time) -> bool {
        if now < end {
            self.0.set_earlier(end);
        }
        now < end
    }
}
