//! `CLUSTER SLOTS` and related commands. The client waits while the proxy asks a node for the roster of connected proxies.
//!
//! All proxies ask the same node if they can, so that their replies agree. Without a roster a proxy lists only itself, which is always
//! correct because it serves all keys. For Sentinel clients, [`Departures`] watches the rosters of all nodes.
//!
//! The nodes also remember departed addresses, because a proxy may be new or may not have asked.

use std::collections::BTreeMap;
use std::time::Duration;

use super::link::Links;
use super::table::RoutingTable;
use crate::net::Moment;
use crate::protocol::internal::frame::{FrameError, Kind, put_message};
use crate::protocol::internal::roster::{Roster, RosterEntry, RosterTag};
use crate::proxy::process::{Departure, NodeIndex};

/// How long a roster is cached, and the minimum interval between requests for it.
pub const FRESH: Duration = Duration::from_millis(100);
/// How long a client waits for the roster, plus a round trip.
pub const TIMEOUT: Duration = Duration::from_millis(500);
/// A roster older than this may list proxies that are gone.
const STALE: Duration = Duration::from_secs(2);

/// How often all nodes are asked while clients listen for proxies that leave.
pub const WATCH_EVERY: Duration = Duration::from_secs(1);
/// A departure is announced again after this time, for the clients that had listened to the departed proxy itself.
const REPEAT_AFTER: Duration = Duration::from_secs(5);
/// After this proxy has become ready, the others may need this long to do so too.
const SETTLED_AFTER: Duration = Duration::from_secs(3);

/// When a node was last asked for its roster, and its last response.
#[derive(Debug, Default)]
pub struct CachedRoster {
    requested: Option<Moment>,
    response: Option<(Moment, Roster)>,
    tag: Option<RosterTag>,
}

impl CachedRoster {
    pub fn receive(&mut self, payload: &[u8], now: Moment) -> Result<(), FrameError> {
        if let Some(tag) = RosterTag::decode(payload) {
            // Another response may have replaced the roster since the request was sent.
            if let Some((at, _)) = self.response.as_mut().filter(|_| self.tag == Some(tag)) {
                *at = now;
            }
            return Ok(());
        }
        self.response = Some((now, Roster::decode(payload).ok_or(FrameError::Malformed("roster"))?));
        self.tag = Some(RosterTag::of(payload));
        Ok(())
    }

    fn within(&self, age: Duration, now: Moment) -> Option<&[RosterEntry]> {
        self.response.as_ref().filter(|(at, _)| now.since(*at) < age).map(|(_, roster)| &roster.live[..])
    }
}

/// The node that all proxies ask about each other.
pub(crate) fn source(links: &Links, routing: &RoutingTable) -> Option<NodeIndex> {
    links.open_nodes().min_by_key(|node| &routing.node(*node).name)
}

/// The roster, or an empty one if it is stale.
pub fn known<'a>(links: &'a Links, routing: &RoutingTable, now: Moment) -> &'a [RosterEntry] {
    source(links, routing).and_then(|node| links[node].roster.within(STALE, now)).unwrap_or_default()
}

/// The departed proxies in that roster.
pub fn departed<'a>(links: &'a Links, routing: &RoutingTable, now: Moment) -> &'a [RosterEntry] {
    let response = source(links, routing).and_then(|node| links[node].roster.response.as_ref());
    response.filter(|(at, _)| now.since(*at) < STALE).map_or(&[], |(_, roster)| &roster.departed)
}

/// Returns whether the roster is fresh, and requests it if not.
pub fn refresh(links: &mut Links, routing: &RoutingTable, now: Moment) -> bool {
    let Some(node) = source(links, routing) else { return false };
    let roster = &mut links[node].roster;
    let is_fresh = roster.within(FRESH, now).is_some();
    if !is_fresh && roster.requested.is_none_or(|at| now.since(at) >= FRESH) {
        roster.requested = Some(now);
        ask(node, links);
    }
    is_fresh
}

fn ask(node: NodeIndex, links: &mut Links) {
    let tag = links[node].roster.tag;
    links.send(node, |out| put_message(out, Kind::Roster, |out| out.extend(tag.iter().flat_map(RosterTag::bytes))));
}

/// Notices the proxies that leave.
#[derive(Debug, Default)]
pub struct Departures {
    /// The other proxies that are ready, each with what to report when it has left.
    listed: Vec<Departure>,
    /// The departures that were reported once, and when.
    to_repeat: Vec<(Moment, Departure)>,
    asked: Option<Moment>,
    /// When this proxy was last seen not to be ready again, after it had listed others.
    unready_at: Option<Moment>,
    /// The rosters that were last merged, each with whether a proxy may be reported as gone because of it.
    merged: Vec<(RosterTag, bool)>,
}

impl Departures {
    pub fn has_asked_at(&self, now: Moment) -> bool {
        self.asked == Some(now)
    }

    /// Asks the nodes if that is due. Returns the proxies that were listed, and that no node lists as ready now. Each
    /// is returned twice, unless it comes back in between.
    pub fn watch(&mut self, own_id: &str, is_ready: bool, links: &mut Links, now: Moment) -> Vec<Departure> {
        if self.asked.is_none_or(|at| now.since(at) >= WATCH_EVERY) {
            self.asked = Some(now);
            for node in links.nodes() {
                if links[node].is_open() {
                    ask(node, links);
                }
            }
        }
        if !is_ready {
            self.unready_at = (!self.listed.is_empty()).then_some(now);
            return Vec::new();
        }
        let is_settled = self.unready_at.is_none_or(|at| now.since(at) >= SETTLED_AFTER);
        let mut distinct = BTreeMap::new();
        for link in links.iter().filter(|link| link.is_open()) {
            if let Some((tag, roster)) = link.roster.tag.zip(link.roster.within(STALE, now)) {
                // The other proxies may not have reconnected yet to a node that has just returned.
                distinct.insert((tag, is_settled && link.hub.is_warm(now)), roster);
            }
        }
        let mut gone = Vec::new();
        if !distinct.keys().eq(&self.merged) {
            self.merged = distinct.keys().copied().collect();
            gone = self.merge(own_id, &distinct);
        }
        self.to_repeat.extend(gone.iter().map(|departure| (now, departure.clone())));
        gone.extend(self.to_repeat.extract_if(.., |(at, _)| now.since(*at) >= REPEAT_AFTER).map(|(_, it)| it));
        gone
    }

    /// Returns the proxies that have left.
    fn merge(&mut self, own_id: &str, rosters: &BTreeMap<(RosterTag, bool), &[RosterEntry]>) -> Vec<Departure> {
        let mut present: Vec<Departure> = Vec::new();
        let mut is_conclusive = false;
        for ((_, is_complete), roster) in rosters {
            let Some(own) = roster.iter().find(|entry| entry.run_id == own_id) else { continue };
            is_conclusive |= is_complete;
            for entry in roster.iter().filter(|entry| !entry.is_unready && !entry.is_same_as(own)) {
                if present.iter().all(|known| !known.gone.is_same_as(entry)) {
                    present.push(Departure { gone: entry.clone(), own: own.clone() });
                }
            }
        }
        let is_absent = |known: &Departure| present.iter().all(|other| !other.gone.is_same_as(&known.gone));
        self.listed.retain(is_absent);
        self.to_repeat.retain(|(_, known)| is_absent(known));
        let gone = if is_conclusive { std::mem::take(&mut self.listed) } else { Vec::new() };
        self.listed.append(&mut present);
        gone
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_tag_of_the_cached_roster_keeps_it_fresh() {
        let mut cached = CachedRoster::default();
        let later = Moment::at(STALE);
        let empty = br#"{"live":[],"departed":[]}"#;
        cached.receive(empty, Moment::default()).unwrap();
        cached.receive(RosterTag::of(b"another").bytes(), later).unwrap();
        assert_eq!(cached.within(STALE, later), None);
        cached.receive(RosterTag::of(empty).bytes(), later).unwrap();
        assert_eq!(cached.within(STALE, later), Some(&[][..]));
    }
}
