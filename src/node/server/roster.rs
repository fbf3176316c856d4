//! Sends a proxy the list of live proxies that this node knows, for [Redis Cluster clients](crate::protocol::internal::roster).

use super::connections::Connections;
use crate::net::Moment;
use crate::protocol::internal::control::ProxyReport;
use crate::protocol::internal::frame::{Kind, put_message};
use crate::protocol::internal::roster::RosterEntry;

/// Sends the roster on the connection `key`.
pub fn tell(connections: &mut Connections, key: usize, now: Moment) {
    let entry = |(place, report): (usize, &ProxyReport)| {
        let endpoint = report.endpoint.clone()?;
        let connection = connections.peek(place).filter(|connection| !connection.dialect.is_silent_proxy(now))?;
        let from = connection.outlet.stream.socket().peer_addr().ok()?.ip().to_canonical();
        Some(RosterEntry { run_id: report.run_id.clone(), from, endpoint })
    };
    let roster: Vec<RosterEntry> = connections.proxy_reports().into_iter().filter_map(entry).collect();
    if let Some(connection) = connections.get_dirty(key) {
        let json = serde_json::to_vec(&roster).expect("a roster is plain data");
        put_message(&mut connection.outlet.out, Kind::Roster, |out| out.extend_from_slice(&json));
    }
}
