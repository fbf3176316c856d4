//! The load that proxies report. A report is stored unparsed, and parsed only on request.

use std::time::Duration;

use super::connections::Connections;
use crate::net::Moment;
use crate::node::workers::ConnectionId;
use crate::protocol::internal::frame::{FrameError, split_numbered};
use crate::protocol::reports::measures::LoadReport;
use crate::topology::compact::CompactSort;

/// A busy proxy reports its load every second. A report expires after this long.
const CURRENT_FOR: Duration = Duration::from_secs(3);

/// The last report that came over a connection.
#[derive(Debug)]
pub struct StoredLoad {
    json: Box<[u8]>,
    /// When it expires. `None` means that it is valid as long as its proxy is alive.
    until: Option<Moment>,
}

/// Stores a load report from the connection `key`. Fails if the report is too long, or the peer is not a proxy.
pub fn store(connections: &mut Connections, key: ConnectionId, payload: &[u8], now: Moment) -> Result<(), FrameError> {
    let (rests, json) = split_numbered(payload)?;
    let Some(connection) = connections.get(key) else { return Ok(()) };
    if json.len() > LoadReport::BYTES_MAX || !connection.is_proxy() {
        return Err(FrameError::Malformed("load report"));
    }
    connection.load = Some(StoredLoad { json: json.into(), until: (rests == 0).then(|| now + CURRENT_FOR) });
    Ok(())
}

/// The newest report of each live proxy.
pub fn current(connections: &Connections, now: Moment) -> Vec<LoadReport> {
    let proxies = connections.proxies().into_iter().filter_map(|key| connections.peek(key));
    let told = proxies.filter(|proxy| !proxy.is_silent(now)).filter_map(|proxy| proxy.load.as_ref());
    let current = told.filter(|load| load.until.is_none_or(|until| now < until));
    let mut loads: Vec<LoadReport> = current.filter_map(|load| serde_json::from_slice(&load.json).ok()).collect();
    // A proxy may have reconnected before the loss of its old connection was noticed.
    loads.compact_sort_by(|a, b| (&a.name, &a.run_id, b.number).cmp(&(&b.name, &b.run_id, a.number)));
    loads.dedup_by(|older, newest| older.run_id == newest.run_id);
    loads
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::workers::{Dialect, Engines};
    use crate::protocol::internal::frame::HEADER_BYTES;
    use crate::topology::Level;

    fn at(seconds: u64) -> Moment {
        Moment::at(Duration::from_secs(seconds))
    }

    fn payload(run_id: &str, number: u64, waiting: u64) -> Vec<u8> {
        let report = LoadReport { run_id: run_id.to_owned(), number, waiting, ..LoadReport::default() };
        report.frame().unwrap().split_off(HEADER_BYTES)
    }

    #[test]
    fn reports_go_when_their_proxies_hang_or_leave() {
        let (mut connections, engines) = (Connections::default(), Engines::new(1));
        let mut open = |dialect| {
            let outlet = engines.open(dialect, Level::NEWEST);
            let key = outlet.id;
            connections.insert(outlet, None, None);
            key
        };
        let [busy, again, idle, garbled] = [Dialect::Proxy; 4].map(&mut open);
        let operator = open(Dialect::Control);
        for (key, payload) in [
            (busy, payload("busy", 1, 1)),
            (again, payload("busy", 2, 1)),
            (idle, payload("idle", 7, 0)),
            (garbled, b"12345678{".to_vec()),
        ] {
            store(&mut connections, key, &payload, at(0)).unwrap();
        }
        let numbers = |connections: &Connections, seconds| -> Vec<u64> {
            current(connections, at(seconds)).iter().map(|load| load.number).collect()
        };
        assert_eq!(numbers(&connections, 2), [2, 7]);
        assert_eq!(numbers(&connections, 4), [7], "one has not said what followed");
        assert!(numbers(&connections, 6).is_empty(), "the other has sent no heartbeat");
        connections.remove(idle);
        assert_eq!(numbers(&connections, 2), [2]);

        assert!(store(&mut connections, operator, &payload("x", 1, 0), at(0)).is_err());
        assert!(store(&mut connections, busy, &vec![0; LoadReport::BYTES_MAX + 9], at(0)).is_err());
        assert!(store(&mut connections, busy, b"short", at(0)).is_err());
    }
}
