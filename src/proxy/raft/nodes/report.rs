//! The proxy's report to the nodes, for `pontoon status`: its identity, and why its file differs from the accepted one.
//!
//! The report is sent on every connection after the handshake and after each change, so any node can answer an operator. A stricter
//! `[access]` section takes effect only once the reports show that all can comply with it.
//!
//! One worker also forwards the process's load reports to the nodes that hold the catalog.

use std::time::Duration;

use super::link::Stage;
use crate::cluster_view::routing::NodeIndex;
use crate::frontend::Frontend;
use crate::net::Moment;
use crate::protocol::internal::control::ProxyReport;
use crate::protocol::internal::frame::{Kind, put_message};
use crate::protocol::reports::measures::LOADS_FROM;
use crate::protocol::reports::tls::TlsReport;
use crate::protocol::reports::users::UsersReport;
use crate::proxy::raft::RaftShards;
use crate::topology::{Level, Release};

/// How often the proxy recounts its users.
const RECOUNT: Duration = Duration::from_millis(500);

/// The feature level from which a proxy reports the level that it offers.
const OFFER_REPORTED_FROM: Level = Level(2);

/// The variable fields of the last report.
#[derive(Debug, Default)]
pub struct LastReport {
    trouble: Option<String>,
    tls: TlsReport,
    listeners: u64,
    is_ending: bool,
    offered: Level,
    /// The users, and when they were counted.
    users: (UsersReport, Moment),
    /// The frame with the newest load report. Empty except in the worker that forwards it.
    load: Vec<u8>,
}

impl Frontend<RaftShards> {
    /// Sends the report to a node.
    pub(super) fn introduce(&mut self, node: NodeIndex) {
        let server_stats = &self.process.constant;
        let report = ProxyReport {
            name: self.settings.name.clone(),
            run_id: server_stats.run_id.clone(),
            from: None,
            port: server_stats.port,
            other_ports: self.process.other_ports.clone(),
            endpoint: self.server_state.cluster.shared_endpoint().cloned(),
            tls: self.process.tls_report(self.now),
            users: self.backend.told.users.0.clone(),
            listeners: Some(self.backend.told.listeners).filter(|count| *count > 0),
            file_trouble: self.backend.told.trouble.clone(),
            is_exposed: self.process.access.is_exposed,
            is_ending: self.backend.told.is_ending,
            offered_level: Some(self.backend.offered).filter(|level| *level >= OFFER_REPORTED_FROM),
            release: Release::own(),
        };
        let json = serde_json::to_vec(&report).expect("a report is plain data");
        self.backend.links[node.at()]
            .outbox
            .put_with(|out| put_message(out, Kind::Proxy, |out| out.extend_from_slice(&json)));
        self.mark_node(node);
    }

    /// Recounts the proxy's users if that is due. Returns whether anything changed.
    fn recount_users(&mut self) -> bool {
        if self.backend.level().is_first() || self.now.since(self.backend.told.users.1) < RECOUNT {
            return false;
        }
        let (before, _) =
            std::mem::replace(&mut self.backend.told.users, (self.process.access.report(self.now), self.now));
        let listeners = self.process.sum(|it| &it.subscriptions) + self.process.sum(|it| &it.listeners[0]);
        std::mem::replace(&mut self.backend.told.listeners, listeners) != listeners
            || before != self.backend.told.users.0
    }

    /// Replaces the load report with this frame, and sends it.
    pub fn offer_load(&mut self, frame: Vec<u8>) {
        self.backend.told.load = frame;
        self.backend.links.iter_mut().for_each(|link| link.knows_load = false);
        self.tell_load();
    }

    /// Sends the load report to the catalog nodes that lack it. If none of them is connected, sends it to one other node.
    pub(in crate::proxy::raft) fn tell_load(&mut self) {
        let it = &self.backend;
        let Some((catalog, _)) = it.catalog.as_ref().filter(|_| !it.told.load.is_empty() && it.level() >= LOADS_FROM)
        else {
            return;
        };
        let open = (0..it.links.len() as u32).map(NodeIndex).filter(|node| it.links[node.at()].stage == Stage::Open);
        let keeps_catalog =
            |node: &NodeIndex| catalog.catalog_shard().replica_on(&it.routing.node(*node).name).is_some();
        let mut hearers: Vec<NodeIndex> = open.clone().filter(keeps_catalog).collect();
        if hearers.is_empty() {
            hearers.extend(open.take(1));
        }
        for node in hearers {
            let link = &mut self.backend.links[node.at()];
            if !std::mem::replace(&mut link.knows_load, true) {
                link.outbox.put(&self.backend.told.load);
                self.mark_node(node);
            }
        }
    }

    /// Sends the report to all nodes if it has changed.
    pub(in crate::proxy::raft) fn tell_trouble(&mut self) {
        let mut trouble = self.process.file_trouble();
        if let Some(reason) = &mut trouble {
            let most = reason.len().min(ProxyReport::REASON_BYTES_MAX);
            reason.truncate((0..=most).rev().find(|at| reason.is_char_boundary(*at)).unwrap_or(0));
        }
        let tls = self.process.tls_report(self.now);
        let offered = std::mem::replace(&mut self.backend.told.offered, self.backend.offered);
        let is_raised = offered != self.backend.offered && self.backend.offered >= OFFER_REPORTED_FROM;
        if !self.recount_users() && !is_raised && trouble == self.backend.told.trouble && tls == self.backend.told.tls {
            return;
        }
        (self.backend.told.trouble, self.backend.told.tls) = (trouble, tls);
        self.introduce_to_all();
    }

    /// Tells all nodes that this proxy is shutting down on request.
    pub(in crate::proxy) fn tell_end(&mut self) {
        self.backend.told.is_ending = true;
        self.introduce_to_all();
    }

    fn introduce_to_all(&mut self) {
        for index in 0..self.backend.links.len() as u32 {
            if self.backend.links[index as usize].stage == Stage::Open {
                self.introduce(NodeIndex(index));
            }
        }
    }
}
