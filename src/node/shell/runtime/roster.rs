//! Sends a proxy the list of live proxies that this node knows, for [Redis Cluster clients](crate::protocol::internal::roster).

use super::connections::{Connection, Connections};
use crate::net::Moment;
use crate::node::workers::ConnectionId;
use crate::protocol::internal::control::ProxyReport;
use crate::protocol::internal::frame::{Kind, put_message};
use crate::protocol::internal::roster::RosterEntry;

/// Sends the roster on the connection `key`.
pub fn tell(connections: &Connections, key: ConnectionId, now: Moment) {
    let entry = |(connection, report): (&Connection, &ProxyReport)| {
        let from = connection.from.filter(|_| !connection.is_silent(now))?.to_canonical();
        Some(RosterEntry { run_id: report.run_id.clone(), from, endpoint: report.endpoint.clone()? })
    };
    let roster: Vec<RosterEntry> = connections.proxy_reports().into_iter().filter_map(entry).collect();
    let json = serde_json::to_vec(&roster).expect("a roster is plain data");
    connections.send(key, |out| put_message(out, Kind::Roster, |out| out.extend_from_slice(&json)));
}
