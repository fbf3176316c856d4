//! How long a leader waits for proxies to acknowledge the cached replies that hold up its writes.

use std::time::Duration;

use crate::net::Moment;
use crate::topology::WriteId;

/// A proxy that acknowledges nothing for this long may be dead.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// While there are too many replies: the oldest, and since when it has been so.
#[derive(Debug, Default)]
pub struct ReplyWait(Option<(WriteId, Moment)>);

impl ReplyWait {
    /// Follows the oldest reply, if there are too many. Returns whether it is time to drop some.
    pub fn is_over(&mut self, oldest: Option<WriteId>, now: Moment) -> bool {
        if self.0.map(|(id, _)| id) != oldest {
            self.0 = oldest.map(|id| (id, now));
        }
        self.0.take_if(|(_, since)| now.since(*since) >= WAIT_MAX).is_some()
    }
}
