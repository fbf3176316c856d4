//! A process's copy of the list of indexes. It may be outdated, so no reply rests on it unless a shard has confirmed it.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use arc_swap::ArcSwap;

use crate::net::Moment;
use crate::protocol::search::IndexList;

const POLL_INTERVAL: Duration = Duration::from_secs(10);
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub struct IndexCache {
    list: ArcSwap<IndexList>,
    next_poll_ms: AtomicU64,
}

impl IndexCache {
    pub fn list(&self) -> Arc<IndexList> {
        self.list.load_full()
    }

    /// Replaces the list whose digest is `known`. If another has arrived meanwhile, only a poll can tell which is newer.
    pub fn replace(&self, known: u64, list: &Arc<IndexList>) {
        let before = self.list.rcu(|current| Arc::clone(if current.digest() == known { list } else { current }));
        if ![known, list.digest()].contains(&before.digest()) {
            self.poll_soon();
        }
    }

    pub fn poll_soon(&self) {
        self.next_poll_ms.store(0, Relaxed);
    }

    /// Returns `true` to one worker when a poll is due.
    pub fn claim_poll(&self, now: Moment) -> bool {
        let ms = |moment: Moment| moment.since(Moment::default()).as_millis() as u64;
        let interval = if self.list.load().is_known() { POLL_INTERVAL } else { FIRST_POLL_INTERVAL };
        self.next_poll_ms.try_update(Relaxed, Relaxed, |next| (next <= ms(now)).then(|| ms(now + interval))).is_ok()
    }
}
