//! Proxy readiness: whether a load balancer should send clients to this proxy.
//!
//! A balancer can only choose between proxies. So a proxy stays ready through a fault that all of them share, such as a shard without a
//! leader: otherwise they would all leave the balancer together, and the healthy shards would become unreachable too.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crate::net::Moment;

/// How long a ready process may go without a leader before it concludes that it is cut off. An election takes less.
pub const ELECTION_GRACE: Duration = Duration::from_secs(3);
/// How long a proxy that lacks some leaders waits for its remaining connections before it becomes ready.
const CONNECT_GRACE: Duration = Duration::from_secs(1);

/// How much of the cluster a proxy worker can reach at this moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// It does not know the shards yet.
    Starting,
    /// No node or server responds.
    Nothing,
    /// It can serve no shard, and cannot reach the replicas that might lead them.
    NoShard,
    /// A shard has a live leader that it cannot reach.
    MissesLeader,
    /// Some shards have no leader, and nothing suggests that another proxy does better.
    AllThatLead,
    /// Every shard has a reachable leader.
    All,
}

impl Reach {
    const VARIANTS: [Self; 6] =
        [Self::Starting, Self::Nothing, Self::NoShard, Self::MissesLeader, Self::AllThatLead, Self::All];

    /// Whether it makes a proxy ready, and how long it must last before it does so or stops doing so.
    const fn verdict(self) -> (bool, Duration) {
        match self {
            Self::Starting | Self::Nothing => (false, Duration::ZERO),
            Self::NoShard | Self::MissesLeader => (false, ELECTION_GRACE),
            Self::AllThatLead => (true, CONNECT_GRACE),
            Self::All => (true, Duration::ZERO),
        }
    }
}

/// One worker's [`Reach`], debounced. The worker writes it, and the admin port reads it.
#[derive(Debug, Default)]
pub struct ProxyReadiness {
    is_ready: AtomicBool,
    /// An index into [`Reach::VARIANTS`].
    reach: AtomicU8,
    since_ms: AtomicU64,
}

impl ProxyReadiness {
    pub fn observe(&self, reach: Reach, now: Moment) {
        let now_ms = now.since(Moment::default()).as_millis() as u64;
        if self.reach.swap(reach as u8, Relaxed) != reach as u8 {
            self.since_ms.store(now_ms, Relaxed);
        }
        let (is_ready, after) = reach.verdict();
        if Duration::from_millis(now_ms.saturating_sub(self.since_ms.load(Relaxed))) >= after {
            self.is_ready.store(is_ready, Relaxed);
        }
    }

    /// Why the worker is not ready.
    pub fn reason(&self) -> Option<&'static str> {
        (!self.is_ready.load(Relaxed)).then(|| match Reach::VARIANTS[usize::from(self.reach.load(Relaxed))] {
            Reach::Starting => "the proxy has not found a cluster yet",
            Reach::Nothing => "no node or server can be reached",
            Reach::NoShard => "no shard has a leader that can be reached",
            Reach::MissesLeader => "the proxy is cut off from a shard's leader",
            Reach::AllThatLead | Reach::All => "the proxy is connecting",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_election_changes_nothing_and_a_lasting_cut_does() {
        let readiness = ProxyReadiness::default();
        for (ms, reach, reason) in [
            (0, Reach::Starting, Some("the proxy has not found a cluster yet")),
            (100, Reach::AllThatLead, Some("the proxy is connecting")),
            (1100, Reach::AllThatLead, None),
            (2000, Reach::MissesLeader, None),
            (4000, Reach::All, None),
            (5000, Reach::MissesLeader, None),
            (8000, Reach::MissesLeader, Some("the proxy is cut off from a shard's leader")),
            (8100, Reach::All, None),
            (8200, Reach::NoShard, None),
            (11_200, Reach::NoShard, Some("no shard has a leader that can be reached")),
            (11_300, Reach::All, None),
            (11_400, Reach::Nothing, Some("no node or server can be reached")),
        ] {
            readiness.observe(reach, Moment::at(Duration::from_millis(ms)));
            assert_eq!(readiness.reason(), reason, "at {ms} ms");
        }
    }
}
