//! The memory parts of `INFO` and `CONFIG`. The client waits while the proxy polls the nodes.
//!
//! `CONFIG SET` returns once all responsive nodes use the new values, so they apply to the client's next write on any node. The command
//! then runs like any other, and sets the values that are already in effect.

use std::collections::BTreeMap;
use std::time::Duration;

use super::link::Links;
use super::table::RoutingTable;
use crate::net::Moment;
use crate::protocol::errors;
use crate::protocol::internal::frame::{FrameError, Kind, put_numbered, split_numbered};
use crate::protocol::reports::memory::{MemoryReport, SettingChange};
use crate::protocol::reports::room::NodeRoom;
use crate::proxy::process::{MemoryRequest, NodeIndex};
use crate::topology::config::MemoryConfig;
use crate::topology::{Catalog, MemoryChange, Slot};

/// How long to wait for a connected node that does not respond, plus a round trip for each exchange.
pub const TIMEOUT: Duration = Duration::from_millis(500);
/// The interval between polls for whether a change has taken effect.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The poll that a client waits for.
#[derive(Clone, Copy, Debug)]
pub struct MemoryPoll {
    number: u64,
    sent: Moment,
    deadline: Moment,
}

impl MemoryPoll {
    /// Polls all connected nodes, and optionally proposes a change.
    pub fn send(change: Option<SettingChange>, deadline: Moment, links: &mut Links, now: Moment) -> Self {
        // Polls from the same turn are sent together, so they can share a number.
        let number = now.since(Moment::default()).as_nanos() as u64 + 1;
        let json = serde_json::to_vec(&change).expect("a change is plain data");
        links.broadcast(|out| put_numbered(out, Kind::Memory, number, &json));
        Self { number, sent: now, deadline }
    }

    /// Returns the poll that the client has to wait for next, `None` if its command can run, or the error for the client.
    pub fn advance(
        self,
        request: MemoryRequest,
        catalog: Option<&Catalog>,
        links: &mut Links,
        now: Moment,
    ) -> Result<Option<Self>, String> {
        let lacks_responses = responses(links, self.number).any(|report| report.is_none());
        if lacks_responses && now.since(self.sent) < TIMEOUT + links.round_trip() {
            return Ok(Some(self));
        }
        if !request.sets() {
            return Ok(None);
        }
        let present = total(catalog, links);
        let config = wanted(request, &present)?;
        if let Some(user) = catalog.and_then(|catalog| catalog.user_exposed_by(config)) {
            return Err(errors::evicted_user(&user));
        }
        let reports = || responses(links, self.number).flatten();
        if present.config == config && reports().next().is_some() && reports().all(|report| report.config == config) {
            Ok(None)
        } else if now >= self.deadline {
            Err(errors::CONFIG_TIMEOUT.into())
        } else if now.since(self.sent) < POLL_INTERVAL {
            Ok(Some(self))
        } else {
            let change = SettingChange::Memory(MemoryChange { config, base: present.changed });
            Ok(Some(Self::send(Some(change), self.deadline, links, now)))
        }
    }
}

/// The sum of the last memory reports of all nodes.
pub fn total(catalog: Option<&Catalog>, links: &Links) -> MemoryReport {
    let record = catalog.map(|catalog| catalog.memory).unwrap_or_default();
    let known = MemoryReport { config: record.config, changed: record.changed, ..MemoryReport::default() };
    let reports = links.iter().map(|link| match link.is_open() {
        true => link.memory.1,
        false => MemoryReport {
            used_bytes: 0,
            process: None,
            own_limit_bytes: 0,
            cache_limit_bytes: 0,
            container_bytes: 0,
            machine_bytes: 0,
            cgroup: None,
            store: None,
            ..link.memory.1
        },
    });
    reports.fold(known, MemoryReport::merge)
}

/// The room of each connected node, as of its last memory report.
pub fn rooms(catalog: &Catalog, routing: &RoutingTable, links: &Links) -> Vec<NodeRoom> {
    let mut rooms = BTreeMap::new();
    for (node, link) in routing.nodes().iter().zip(links.iter()).filter(|(_, link)| link.is_open()) {
        let report = link.memory.1;
        let (used_bytes, limit_bytes) = match report.store {
            Some(store) => (store.data_bytes, store.data_limit_bytes),
            None => (report.used_bytes, report.limit_bytes()),
        };
        let counts_footprints = report.store.is_none();
        let name = node.name.to_string();
        rooms.insert(&node.name, NodeRoom { name, used_bytes, limit_bytes, slots: Vec::new(), counts_footprints });
    }
    for slot in Slot::all() {
        for replica in &catalog.owner(slot).replicas {
            if let Some(room) = rooms.get_mut(&replica.node) {
                room.add(slot);
            }
        }
    }
    rooms.into_values().collect()
}

/// Each connected node's response to this poll or a later one.
fn responses(links: &Links, number: u64) -> impl Iterator<Item = Option<&MemoryReport>> {
    links.iter().filter(|link| link.is_open()).map(move |link| (link.memory.0 >= number).then_some(&link.memory.1))
}

/// Records a node's memory report. Returns whether all nodes have now responded to that poll.
pub fn receive(node: NodeIndex, payload: &[u8], links: &mut Links) -> Result<bool, FrameError> {
    let (number, json) = split_numbered(payload)?;
    links[node].memory = (number, serde_json::from_slice(json).map_err(|_| FrameError::Malformed("memory"))?);
    Ok(responses(links, number).all(|report| report.is_some()))
}

/// The lowest limit that would apply if the cluster had none.
fn limit_of_nodes(present: &MemoryReport) -> u64 {
    let config = MemoryConfig { policy: present.config.policy, ..MemoryConfig::default() };
    MemoryReport { config, ..*present }.limit_bytes()
}

/// The configuration that the request asks for. Fails if it does not fit `disk`, or has no effect because a node's own limit is lower.
fn wanted(request: MemoryRequest, present: &MemoryReport) -> Result<MemoryConfig, String> {
    let limit_bytes = match request.limit_bytes {
        None => present.config.limit_bytes,
        Some(asked) if asked == present.limit_bytes() => present.config.limit_bytes,
        // Setting the value that `CONFIG GET` originally returned restores the nodes' own limits.
        Some(asked) if asked == limit_of_nodes(present) && !present.config.has_disk() => 0,
        Some(asked) => asked,
    };
    let config =
        MemoryConfig { limit_bytes, policy: request.policy.unwrap_or(present.config.policy), ..present.config };
    if !config.fits_disk() {
        return Err(errors::outside_disk_limit(config.disk_bytes));
    }
    if let Some(database) = config.evicted_quota() {
        return Err(errors::evicted_quota(database));
    }
    let after = MemoryReport { config, ..*present };
    // Zero removes the cluster's limit even where a limit that is derived from a cgroup remains.
    let is_met = |asked| asked == after.limit_bytes() || (asked == 0 && present.own_limit_bytes == 0);
    request
        .limit_bytes
        .is_none_or(is_met)
        .then_some(config)
        .ok_or_else(|| errors::above_own_limit(limit_of_nodes(present)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::EvictionPolicy;

    #[test]
    fn config_set_keeps_disk_and_a_limit_that_fits_it() {
        let config = MemoryConfig { limit_bytes: 100, disk_bytes: 1000, ..MemoryConfig::default() };
        let present = MemoryReport { config, own_limit_bytes: 500, ..MemoryReport::default() };
        let set = |limit_bytes, policy| wanted(MemoryRequest { limit_bytes, policy }, &present);
        let policy = EvictionPolicy::AllkeysLru;
        assert_eq!(set(None, Some(policy)), Ok(MemoryConfig { policy, ..config }));
        assert_eq!(set(Some(500), None), Ok(MemoryConfig { limit_bytes: 500, ..config }));
        assert_eq!(set(Some(501), None), Err(errors::above_own_limit(500)));
        for outside in [0, 1001] {
            assert_eq!(set(Some(outside), None), Err(errors::outside_disk_limit(1000)));
        }
    }
}
