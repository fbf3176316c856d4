//! What proxies learn of each other through this node: the [list of live proxies](crate::protocol::internal::roster), and their
//! [connections](crate::protocol::internal::clients).

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::connections::{Connection, Connections};
use crate::net::Moment;
use crate::node::workers::ConnectionId;
use crate::protocol::internal::clients::ClientsMessage;
use crate::protocol::internal::control::ProxyReport;
use crate::protocol::internal::frame::{FrameError, Kind, put_message};
use crate::protocol::internal::roster::{Roster, RosterEntry, RosterTag, SENTINEL_PORT};

/// How long a proxy stays listed after its last sign of life. Lettuce drops its subscriptions at an unlisted address.
const LISTED_AFTER_DEPARTURE: Duration = Duration::from_secs(30);
const DEPARTED_MAX: usize = 1024;
/// A proxy can leave the roster by silence alone, so an encoded roster expires.
const ENCODED_FOR: Duration = Duration::from_millis(100);

/// The roster as it was last sent, and when it was built.
#[derive(Default)]
pub struct EncodedRoster(Option<(Moment, RosterTag, Vec<u8>)>);

impl EncodedRoster {
    pub fn discard(&mut self) {
        self.0 = None;
    }
}

/// Stores a proxy's report. If that changes its entry, the next roster shows it at once.
pub fn store_report(connections: &mut Connections, key: ConnectionId, report: ProxyReport) {
    let earlier = connections.peek(key).and_then(|connection| connection.proxy.as_ref());
    if earlier.is_some_and(|earlier| earlier.is_unready != report.is_unready) {
        connections.set_readiness(&report.run_id, report.is_unready);
        connections.roster.discard();
    }
    let Some(connection) = connections.get(key) else { return };
    let listing = |report: &ProxyReport| (entry_of(connection, report), report.is_ending);
    let has_changed = connection.proxy.as_ref().map(listing) != Some(listing(&report));
    connection.proxy = Some(report);
    if has_changed {
        connections.roster.discard();
    }
}

/// The proxies that have recently closed a connection, one for each address, with the time of their last frame.
#[derive(Default)]
pub struct DepartedProxies(VecDeque<(Moment, RosterEntry)>);

impl DepartedProxies {
    pub fn note_closed(&mut self, connection: &Connection) {
        let Some(entry) = connection.proxy.as_ref().and_then(|report| entry_of(connection, report)) else { return };
        let mut heard = connection.outlet.heard();
        if let Some(at) = self.0.iter().position(|(_, known)| known.is_same_as(&entry)) {
            heard = heard.max(self.0[at].0);
            self.0.remove(at);
        }
        self.0.retain(|(at, _)| heard.since(*at) < LISTED_AFTER_DEPARTURE);
        self.0.push_front((heard, entry));
        self.0.truncate(DEPARTED_MAX);
    }
}

fn entry_of(connection: &Connection, report: &ProxyReport) -> Option<RosterEntry> {
    Some(RosterEntry {
        run_id: report.run_id.clone(),
        from: connection.from?.to_canonical(),
        endpoint: report.endpoint.clone()?,
        sentinel_port: report.other_ports.get(SENTINEL_PORT).copied(),
        is_unready: report.is_unready || report.is_ending,
        replica: report.replica,
        is_draining: false,
        ready_since_ms: report.ready_since_ms,
        hides_from_map: report.hides_from_map,
    })
}

fn roster_of(connections: &Connections, now: Moment) -> Roster {
    // The workers of a proxy report its drain one after the other.
    let reports = connections.proxies_heard().map(|(report, _)| report);
    let draining = BTreeSet::from_iter(reports.filter(|report| report.is_ending).map(|report| &report.run_id));
    let mut roster = Roster::default();
    let mut absent = connections.departed.0.clone();
    for (connection, report) in connections.proxy_reports() {
        let Some(mut entry) = entry_of(connection, report) else { continue };
        entry.is_draining = draining.contains(&entry.run_id);
        if connection.is_silent(now) {
            absent.push_back((connection.outlet.heard(), entry));
        } else {
            roster.live.push(entry);
        }
    }
    for (_, entry) in absent.into_iter().filter(|(heard, _)| now.since(*heard) < LISTED_AFTER_DEPARTURE) {
        if !roster.live.iter().any(|live| live.is_same_as(&entry)) {
            roster.departed.push(entry);
        }
    }
    roster
}

/// Sends the roster on the connection `key`, unless `request` is its tag.
pub fn tell(connections: &mut Connections, key: ConnectionId, request: &[u8], now: Moment) {
    if connections.roster.0.as_ref().is_none_or(|(built, ..)| now.since(*built) >= ENCODED_FOR) {
        let json = serde_json::to_vec(&roster_of(connections, now)).expect("a roster is plain data");
        connections.roster.0 = Some((now, RosterTag::of(&json), json));
    }
    let (_, tag, json) = connections.roster.0.as_ref().expect("it was just built");
    let response = if request == tag.bytes() { request } else { json };
    connections.send(key, |out| put_message(out, Kind::Roster, |out| out.extend_from_slice(response)));
}

/// Sends on the connection `key` which nodes the other live proxies lack. Equal lists are sent once.
pub fn tell_reach(connections: &Connections, key: ConnectionId, now: Moment) {
    let live = other_proxies(connections, key).filter(|it| !it.is_silent(now)).flat_map(|it| &it.proxy);
    let mut lists = BTreeSet::new();
    lists.extend(live.filter(|report| !report.is_ending).map(|report| &report.lacks));
    let json = serde_json::to_vec(&lists).expect("names are plain data");
    connections.send(key, |out| put_message(out, Kind::Reach, |out| out.extend_from_slice(&json)));
}

/// Passes on a `CLIENT` request from the connection `key`, or an answer to one.
pub fn forward(connections: &Connections, key: ConnectionId, payload: &[u8], now: Moment) -> Result<(), FrameError> {
    match ClientsMessage::decode(payload)? {
        ClientsMessage::Ask { number, request } => {
            let (live, silent): (Vec<_>, Vec<_>) =
                other_proxies(connections, key).partition(|it| !it.is_silent(now) && !it.outlet.is_clogged());
            let asked = ClientsMessage::Asked { number, asked: live.len() as u32, silent: silent.len() as u32 };
            connections.send(key, |out| asked.frame(out));
            for connection in live {
                connection.outlet.send(|out| ClientsMessage::Forward { asker: key, number, request }.frame(out));
            }
        }
        answer @ ClientsMessage::Answer { asker, .. } => {
            if let Some(connection) = connections.peek(asker).filter(|it| it.is_proxy() && !it.outlet.is_clogged()) {
                connection.outlet.send(|out| answer.frame(out));
            }
        }
        ClientsMessage::Asked { .. } | ClientsMessage::Forward { .. } => return Err(FrameError::Malformed("clients")),
    }
    Ok(())
}

/// One connection of each proxy process except that of `key`.
fn other_proxies(connections: &Connections, key: ConnectionId) -> impl Iterator<Item = &Connection> {
    let own = connections.peek(key).and_then(|it| it.proxy.as_ref()).map(|report| &report.run_id);
    connections.proxy_reports().into_iter().filter(move |(_, report)| Some(&report.run_id) != own).map(|(it, _)| it)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::workers::{Dialect, Engines};

    #[test]
    fn a_proxy_is_ready_whichever_worker_was_heard_last() {
        let engines = Engines::new(1);
        let mut connections = Connections::default();
        let report = |is_unready: bool| {
            let json = serde_json::json!({"name": "p", "run_id": "1", "port": 1, "is_unready": is_unready});
            serde_json::from_value(json).unwrap()
        };
        let workers = [(); 2].map(|()| engines.open(Dialect::Proxy, crate::topology::Level::NEWEST));
        for worker in &workers {
            connections.insert(std::sync::Arc::clone(worker), None, None);
            store_report(&mut connections, worker.id, report(true));
        }
        store_report(&mut connections, workers[1].id, report(false));
        assert_eq!(Vec::from_iter(connections.proxies_heard().map(|(report, _)| report.is_unready)), [false; 2]);
    }
}
