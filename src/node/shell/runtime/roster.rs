//! What proxies learn of each other through this node: the [list of live proxies](crate::protocol::internal::roster), and their
//! [connections](crate::protocol::internal::clients).

use super::connections::{Connection, Connections};
use crate::net::Moment;
use crate::node::workers::ConnectionId;
use crate::protocol::internal::clients::ClientsMessage;
use crate::protocol::internal::control::ProxyReport;
use crate::protocol::internal::frame::{FrameError, Kind, put_message};
use crate::protocol::internal::roster::{RosterEntry, SENTINEL_PORT};
use crate::topology::gates::{CLIENT_QUERIES_FROM, SENTINEL_PORTS_FROM};

/// Sends the roster on the connection `key`.
pub fn tell(connections: &Connections, key: ConnectionId, now: Moment) {
    let has_sentinels = connections.peek(key).is_some_and(|asker| asker.outlet.level >= SENTINEL_PORTS_FROM);
    let entry = |(connection, report): (&Connection, &ProxyReport)| {
        let from = connection.from.filter(|_| !connection.is_silent(now))?.to_canonical();
        let sentinel_port = report.other_ports.get(SENTINEL_PORT).copied().filter(|_| has_sentinels);
        let is_unready = has_sentinels && (report.is_unready || report.is_ending);
        Some(RosterEntry {
            run_id: report.run_id.clone(),
            from,
            endpoint: report.endpoint.clone()?,
            sentinel_port,
            is_unready,
            replica: report.replica,
        })
    };
    let roster: Vec<RosterEntry> = connections.proxy_reports().into_iter().filter_map(entry).collect();
    let json = serde_json::to_vec(&roster).expect("a roster is plain data");
    connections.send(key, |out| put_message(out, Kind::Roster, |out| out.extend_from_slice(&json)));
}

/// Sends on the connection `key` which nodes the other live proxies lack. Equal lists are sent once.
pub fn tell_reach(connections: &Connections, key: ConnectionId, now: Moment) {
    let live = other_proxies(connections, key).filter(|it| !it.is_silent(now)).flat_map(|it| &it.proxy);
    let mut lists = std::collections::BTreeSet::new();
    lists.extend(live.filter(|report| !report.is_ending).map(|report| &report.lacks));
    let json = serde_json::to_vec(&lists).expect("names are plain data");
    connections.send(key, |out| put_message(out, Kind::Reach, |out| out.extend_from_slice(&json)));
}

/// Passes on a `CLIENT` request from the connection `key`, or an answer to one.
pub fn forward(connections: &Connections, key: ConnectionId, payload: &[u8], now: Moment) -> Result<(), FrameError> {
    let understands = |connection: &Connection| connection.is_proxy() && connection.outlet.level >= CLIENT_QUERIES_FROM;
    match ClientsMessage::decode(payload)? {
        ClientsMessage::Ask { number, request } => {
            let (live, silent): (Vec<_>, Vec<_>) = other_proxies(connections, key)
                .partition(|it| understands(it) && !it.is_silent(now) && !it.outlet.is_clogged());
            let asked = ClientsMessage::Asked { number, asked: live.len() as u32, silent: silent.len() as u32 };
            connections.send(key, |out| asked.frame(out));
            for connection in live {
                connection.outlet.send(|out| ClientsMessage::Forward { asker: key, number, request }.frame(out));
            }
        }
        answer @ ClientsMessage::Answer { asker, .. } => {
            if let Some(connection) = connections.peek(asker).filter(|it| understands(it) && !it.outlet.is_clogged()) {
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
