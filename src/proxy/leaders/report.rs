//! The proxy's report to the nodes, for `pontoon status`: its identity, and why its file differs from the accepted one.
//!
//! The report is sent on every connection after the handshake and after each change, so any node can answer an operator. A stricter
//! `[access]` section takes effect only once the reports show that all can comply with it.
//!
//! One worker also forwards the process's load reports to the nodes that hold the catalog.

use std::time::Duration;

use super::Nodes;
use super::link::Links;
use super::table::RoutingTable;
use crate::net::Moment;
use crate::protocol::internal::control::ProxyReport;
use crate::protocol::internal::frame::{Kind, put_message};
use crate::protocol::outage::OutageErrors;
use crate::protocol::reports::tls::TlsReport;
use crate::protocol::reports::users::UsersReport;
use crate::proxy::process::{Env, NodeIndex, Process, ServerState, Settings};
use crate::topology::gates::ONE_MASTER_FROM;
use crate::topology::{Catalog, Level, NodeName, Release};

/// How often the proxy recounts its users.
const RECOUNT: Duration = Duration::from_millis(500);

/// The variable fields of the last report.
#[derive(Debug, Default)]
pub struct LastReport {
    file_problem: Option<String>,
    file_checksum: Option<u32>,
    tls: TlsReport,
    listeners: u64,
    is_ending: bool,
    /// It is false from the first report on. Otherwise a starting proxy would be listed, and then seem to leave.
    is_ready: bool,
    ready_since_ms: u64,
    enabled_level: Level,
    lacks: Vec<NodeName>,
    /// The users, and when they were counted.
    users: (UsersReport, Moment),
}

/// Builds and sends the report.
pub struct Reporter<'a> {
    pub last: &'a mut LastReport,
    pub links: &'a mut Links,
    pub routing: &'a RoutingTable,
    pub settings: &'a Settings,
    pub process: &'a Process,
    pub server_state: &'a ServerState,
    /// The feature level that is offered to clients.
    pub enabled_level: Level,
    pub now: Moment,
}

impl Reporter<'_> {
    fn json(&self) -> Vec<u8> {
        let presence = &self.server_state.cluster;
        let has_one_master = self.enabled_level >= ONE_MASTER_FROM;
        let report = ProxyReport {
            name: self.settings.name.clone(),
            run_id: self.process.constant.run_id.clone(),
            from: None,
            port: self.process.constant.port,
            other_ports: self.process.other_ports.clone(),
            endpoint: (has_one_master || !presence.is_withheld).then(|| presence.endpoint.clone()),
            ready_since_ms: if has_one_master { self.last.ready_since_ms } else { 0 },
            hides_from_map: has_one_master && !presence.shares_map(),
            replica: self.server_state.cluster.replica,
            tls: self.process.tls_report(self.now),
            users: self.last.users.0.clone(),
            listeners: Some(self.last.listeners).filter(|count| *count > 0),
            file_trouble: self.last.file_problem.clone(),
            file_checksum: self.last.file_checksum,
            is_exposed: self.process.access.is_exposed,
            is_ending: self.last.is_ending,
            is_unready: !self.last.is_ready,
            offered_level: Some(self.enabled_level),
            lacks: self.last.lacks.clone(),
            zone: self.settings.zone.clone(),
            order: self.settings.order.map(|order| order.to_string()),
            outage_errors: Some(self.settings.outage_errors).filter(|style| *style != OutageErrors::default()),
            release: Release::own(),
        };
        serde_json::to_vec(&report).expect("a report is plain data")
    }

    pub fn send_to(self, node: NodeIndex) {
        let json = self.json();
        self.links.send(node, |out| put_message(out, Kind::Proxy, |out| out.extend_from_slice(&json)));
    }

    fn broadcast(self) {
        let json = self.json();
        self.links.broadcast(|out| put_message(out, Kind::Proxy, |out| out.extend_from_slice(&json)));
    }

    /// Recounts the proxy's users if that is due. Returns whether anything changed.
    fn recount_users(&mut self) -> bool {
        if self.now.since(self.last.users.1) < RECOUNT {
            return false;
        }
        let (before, _) = std::mem::replace(&mut self.last.users, (self.process.access.report(self.now), self.now));
        let listeners = self.process.sum(|it| &it.subscriptions) + self.process.sum(|it| &it.clients_tracking);
        std::mem::replace(&mut self.last.listeners, listeners) != listeners || before != self.last.users.0
    }

    /// Sends the report to all nodes if it has changed.
    pub fn send_changes(mut self) {
        let mut problem = self.process.file_trouble();
        if let Some(reason) = &mut problem {
            let most = reason.len().min(ProxyReport::REASON_BYTES_MAX);
            reason.truncate((0..=most).rev().find(|at| reason.is_char_boundary(*at)).unwrap_or(0));
        }
        let tls = self.process.tls_report(self.now);
        let enabled_level = std::mem::replace(&mut self.last.enabled_level, self.enabled_level);
        let is_raised = enabled_level != self.enabled_level;
        let has_new_counts = self.recount_users();
        let is_ready = self.process.not_ready().is_none();
        let since_ms = self.process.ready_since_ms();
        let has_new_readiness = (self.last.is_ready, self.last.ready_since_ms) != (is_ready, since_ms);
        self.last.is_ready = is_ready;
        self.last.ready_since_ms = since_ms;
        let lacks: Vec<NodeName> = self.routing.lacking().cloned().collect();
        let has_new_reach = std::mem::replace(&mut self.last.lacks, lacks) != self.last.lacks;
        let begins_drain = !self.last.is_ending && self.process.is_draining();
        self.last.is_ending |= begins_drain;
        let checksum = self.process.file_checksum();
        let has_new_file = std::mem::replace(&mut self.last.file_checksum, checksum) != checksum;
        let has_news =
            has_new_file || has_new_counts || begins_drain || has_new_readiness || has_new_reach || is_raised;
        if has_news || problem != self.last.file_problem || tls != self.last.tls {
            (self.last.file_problem, self.last.tls) = (problem, tls);
            self.broadcast();
        }
    }

    pub fn announce_shutdown(self) {
        self.last.is_ending = true;
        self.broadcast();
    }
}

/// The frame with the newest load report. Empty except in the worker that forwards it.
#[derive(Debug, Default)]
pub struct LoadForwarder(Vec<u8>);

impl LoadForwarder {
    pub fn replace(&mut self, frame: Vec<u8>, links: &mut Links) {
        self.0 = frame;
        links.iter_mut().for_each(|link| link.has_load_report = false);
    }

    /// Sends the report to the catalog nodes that lack it. If none of them is connected, sends it to one other node.
    pub fn send(&self, catalog: Option<&Catalog>, routing: &RoutingTable, links: &mut Links) {
        let Some(catalog) = catalog.filter(|_| !self.0.is_empty()) else { return };
        let keeps_catalog = |node: &NodeIndex| catalog.catalog_shard().replica_on(&routing.node(*node).name).is_some();
        let mut recipients: Vec<NodeIndex> = links.open_nodes().filter(keeps_catalog).collect();
        if recipients.is_empty() {
            recipients.extend(links.open_nodes().take(1));
        }
        for node in recipients {
            if !std::mem::replace(&mut links[node].has_load_report, true) {
                links.for_output(node).outbox.put(&self.0);
            }
        }
    }
}

impl Nodes {
    pub(super) fn reporter<'a>(&'a mut self, env: &'a Env) -> Reporter<'a> {
        let Self { last_report: last, links, routing, enabled_level, .. } = self;
        let (settings, process, server_state) = (env.settings(), env.process(), env.server_state());
        Reporter {
            last,
            links,
            routing,
            settings,
            process,
            server_state,
            enabled_level: *enabled_level,
            now: env.now(),
        }
    }

    /// Sends the nodes what they lack of both reports.
    pub fn send_reports(&mut self, env: &Env) {
        self.reporter(env).send_changes();
        self.load.send(self.catalog.as_deref(), &self.routing, &mut self.links);
    }

    /// Replaces the load report with this frame, and sends it.
    pub fn offer_load(&mut self, frame: Vec<u8>) {
        self.load.replace(frame, &mut self.links);
        self.load.send(self.catalog.as_deref(), &self.routing, &mut self.links);
    }

    /// Reports to all nodes that this proxy is shutting down on request.
    pub fn announce_shutdown(&mut self, env: &Env) {
        self.reporter(env).announce_shutdown();
    }
}
