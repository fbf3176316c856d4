//! The addresses from which one kind of client connected in the last hour. They show which clients a config edit would lock out.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use crate::net::{Moment, lock};
use crate::protocol::reports::users::LastSeen;
use crate::topology::compact::CollectMap;

const REMEMBERED: Duration = Duration::from_secs(3600);
/// Beyond this many addresses, the least recently seen are dropped.
const ADDRESSES_MAX: usize = 64;

/// Addresses, and when each was last seen. Shared between threads.
#[derive(Debug, Default)]
pub struct Visitors(Mutex<BTreeMap<IpAddr, Moment>>);

impl Visitors {
    pub fn note(&self, addresses: impl IntoIterator<Item = IpAddr>, now: Moment) {
        let mut seen = lock(&self.0);
        for address in addresses {
            seen.insert(address.to_canonical(), now);
            if seen.len() > ADDRESSES_MAX
                && let Some((&oldest, &at)) = seen.iter().min_by_key(|(_, at)| **at)
            {
                seen.remove(&oldest);
                // The remaining addresses would only evict each other.
                if at >= now {
                    return;
                }
            }
        }
    }

    /// The addresses seen in the last hour.
    pub fn recent(&self, now: Moment) -> LastSeen {
        let mut seen = lock(&self.0);
        seen.retain(|_, at| now.since(*at) < REMEMBERED);
        seen.iter().map(|(address, at)| (*address, now.since(*at).as_secs() / 60)).collect_map()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_addresses_are_kept_for_an_hour() {
        let (visitors, at) = (Visitors::default(), |seconds| Moment::at(Duration::from_secs(seconds)));
        let address = |last| IpAddr::from([10, 0, 0, last]);
        (0..200).for_each(|last| visitors.note([address(last)], at(last.into())));
        assert_eq!(visitors.recent(at(200)).len(), ADDRESSES_MAX);
        assert_eq!(visitors.recent(at(3798)), LastSeen::from([(address(199), 59)]));
    }
}
