//! What the main thread knows of a node's accepted connections. Their tasks have the sockets, so the simulation uses this table too.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::roster::{DepartedProxies, EncodedRoster};
use super::status_deltas::StatusDeltas;
use crate::net::Moment;
use crate::node::workers::{ConnectionId, Dialect, Outlet};
use crate::protocol::internal::control::ProxyReport;
use crate::topology::{Catalog, Incarnation, Level, Revision};

/// A proxy that is silent this long is not serving its clients, as heartbeats come ten times a second. A node is considered dead.
const SILENT_MAX: Duration = Duration::from_secs(5);

/// An accepted connection.
pub struct Connection {
    pub outlet: Arc<Outlet>,
    pub from: Option<IpAddr>,
    /// The peer's incarnation, if it is a node.
    incarnation: Option<Incarnation>,
    /// The revision of the catalog that was sent over it.
    pub told: Revision,
    /// The version of the replicas' status that was last sent over it.
    pub board_told: u64,
    /// The peer's report, if it is a proxy.
    pub proxy: Option<ProxyReport>,
    /// The proxy's latest load report.
    pub(in crate::node) load: Option<super::load_reports::StoredLoad>,
}

impl Connection {
    pub fn is_proxy(&self) -> bool {
        self.outlet.dialect == Dialect::Proxy
    }

    /// Whether nothing has arrived for too long.
    pub fn is_silent(&self, now: Moment) -> bool {
        now.since(self.outlet.heard()) > SILENT_MAX
    }
}

#[derive(Default)]
pub struct Connections {
    all: BTreeMap<ConnectionId, Connection>,
    /// The replica statuses that are reported to proxies.
    pub status_deltas: StatusDeltas,
    pub(super) departed: DepartedProxies,
    pub(super) roster: EncodedRoster,
    /// The last catalog that was sent, encoded.
    encoded: Option<(Revision, Arc<[u8]>)>,
}

impl Connections {
    pub fn insert(&mut self, outlet: Arc<Outlet>, from: Option<IpAddr>, incarnation: Option<Incarnation>) {
        let connection =
            Connection { outlet, from, incarnation, told: Revision(0), board_told: 0, proxy: None, load: None };
        self.all.insert(connection.outlet.id, connection);
    }

    pub fn remove(&mut self, key: ConnectionId) {
        if let Some(connection) = self.all.remove(&key) {
            self.departed.note_closed(&connection);
            if connection.is_proxy() {
                self.roster.discard();
            }
        }
    }

    pub fn get(&mut self, key: ConnectionId) -> Option<&mut Connection> {
        self.all.get_mut(&key)
    }

    pub fn peek(&self, key: ConnectionId) -> Option<&Connection> {
        self.all.get(&key)
    }

    /// Queues the frames that `write` appends, if the connection is open.
    pub fn send(&self, key: ConnectionId, write: impl FnOnce(&mut Vec<u8>)) {
        if let Some(connection) = self.peek(key) {
            connection.outlet.send(write);
        }
    }

    /// The encoded catalog and its revision. It is encoded once for all connections.
    pub fn encoded(&mut self, catalog: &Catalog) -> (Revision, Arc<[u8]>) {
        match &self.encoded {
            Some((revision, json)) if *revision == catalog.revision => (*revision, Arc::clone(json)),
            _ => self.encoded.insert((catalog.revision, catalog.encode().into())).clone(),
        }
    }

    /// The keys of all proxy connections.
    pub fn proxies(&self) -> Vec<ConnectionId> {
        self.all.iter().filter(|(_, connection)| connection.is_proxy()).map(|(key, _)| *key).collect()
    }

    /// Closes the connections whose peers do not support the cluster's feature level.
    pub fn part_with_older(&self, level: Level) {
        for connection in self.all.values().filter(|connection| connection.outlet.level < level) {
            let needed = level.came_with();
            connection.outlet.goodbye(&format!("the cluster needs level {level} now: run release {needed} or newer"));
        }
    }

    /// Whether a node with this incarnation is connected. A live node sends something at least once a second.
    pub fn hears(&self, incarnation: Incarnation, now: Moment) -> bool {
        self.all.values().any(|connection| connection.incarnation == Some(incarnation) && !connection.is_silent(now))
    }

    /// Readiness belongs to a whole proxy, whose workers report a change one after the other. The first report counts for all of them.
    pub(super) fn set_readiness(&mut self, run_id: &str, is_unready: bool) {
        let reports = self.all.values_mut().filter_map(|connection| connection.proxy.as_mut());
        reports.filter(|report| report.run_id == run_id).for_each(|report| report.is_unready = is_unready);
    }

    /// One report per proxy process, with the connection that was heard last.
    pub fn proxy_reports(&self) -> Vec<(&Connection, &ProxyReport)> {
        let mut found: Vec<_> = self.all.values().filter_map(|it| Some((it, it.proxy.as_ref()?))).collect();
        found.sort_by_cached_key(|(it, report)| (&report.name, &report.run_id, Reverse(it.outlet.heard())));
        found.dedup_by(|(_, later), (_, first)| later.run_id == first.run_id);
        found
    }

    /// When the last message arrived from each connected node, by incarnation.
    pub fn nodes_heard(&self) -> BTreeMap<Incarnation, Moment> {
        let mut heard = BTreeMap::new();
        for (incarnation, at) in self.all.values().filter_map(|it| Some((it.incarnation?, it.outlet.heard()))) {
            heard.entry(incarnation).and_modify(|last| *last = at.max(*last)).or_insert(at);
        }
        heard
    }

    /// The report of each proxy connection, and when its last frame arrived.
    pub fn proxies_heard(&self) -> impl Iterator<Item = (&ProxyReport, Moment)> {
        self.all.values().filter_map(|connection| Some((connection.proxy.as_ref()?, connection.outlet.heard())))
    }

    pub fn any_proxy_heard(&self) -> Option<Moment> {
        self.proxies_heard().map(|(_, at)| at).max()
    }

    pub fn count(&self) -> usize {
        self.all.len()
    }
}
