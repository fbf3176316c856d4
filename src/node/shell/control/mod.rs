//! The control plane: handles requests from operators' commands and from other nodes (`protocol::internal::control`).

mod autopilot;
mod backup;
mod balance;
mod catalog;
mod catalog_fetch;
mod export;
mod export_stream;
mod loopback;
mod marks;
mod orphans;
mod preflight;
mod registration;
mod removal;
mod reporting;
mod slots;
mod spill_file;
pub(super) mod status;
mod upgrade;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use super::data_dir::{NodeDataError, OrphanResults};
use super::telemetry::Telemetry;
use crate::cluster::security::take_offered_secret;
use crate::net::tls::Stream;
use crate::net::{Moment, spawn_blocking, spawn_local};
use crate::node::answers::{Answers, Ticket};
use crate::node::machine::Marked;
use crate::node::shell::runtime::{Node, SharedNode};
use crate::node::workers::{ConnectionId, Outlet, Scope};
use crate::protocol::internal::control::{ControlReply, ControlRequest, ReleasedSlot, SlotUsage, Welcome};
use crate::protocol::internal::frame::{FrameError, Kind, RefusalReason, put_numbered, split_numbered};
use crate::protocol::reports::verification::SlotKeys;
use crate::topology::catalog::autopilot::Pause;
use crate::topology::gates::CLOSED_BY_DEFAULT_FROM;
use crate::topology::{Catalog, CatalogCommand, LogIndex, Release, ReplicaId, ShardId};
use backup::UploadLock;
use marks::Marks;
use orphans::Orphans;
use preflight::Preflight;
use registration::Claims;
use removal::Removals;
use upgrade::Upgrade;

const NO_REPLICA: &str = "it has no replica of the shard";

/// The return address of a request. Any thread can use it.
#[derive(Debug)]
pub struct Requester {
    outlet: Arc<Outlet>,
    id: u64,
}

impl Requester {
    /// `None` if the connection has ended.
    fn of(node: &Node, key: ConnectionId, id: u64) -> Option<Self> {
        node.connections().peek(key).map(|connection| Self { outlet: Arc::clone(&connection.outlet), id })
    }

    fn send(self, kind: Kind, payload: &[u8]) {
        self.outlet.send(|out| put_numbered(out, kind, self.id, payload));
    }

    fn reply(self, reply: &ControlReply) {
        self.send(Kind::ControlReply, &json(reply));
    }

    /// Replies from a turn of a shard's engine.
    fn reply_in(self, node: &Node, shard: ShardId, call: impl FnOnce(Scope<'_>) -> ControlReply + Send + 'static) {
        node.engines().post(shard, move |scope| self.reply(&call(scope)));
    }

    /// Replies from a task of its own, which may wait for engines.
    fn reply_later(self, shared: &SharedNode, work: impl AsyncFnOnce(&SharedNode) -> ControlReply + 'static) {
        let shared = Rc::clone(shared);
        spawn_local(async move { self.reply(&work(&shared).await) });
    }

    /// A ticket of the catalog's engine.
    fn ticket(self, node: &mut Node) -> Ticket {
        catalog_scope(node).answers.ticket(&self.outlet, self.id, ShardId::CATALOG)
    }
}

/// The state of the control plane, one part for each of its jobs.
pub struct ControlPlane {
    node: SharedNode,
    telemetry: Rc<Telemetry>,
    marks: Rc<RefCell<Marks>>,
    preflight: Rc<RefCell<Preflight>>,
    claims: Claims,
    upgrade: Upgrade,
    removals: Removals,
    orphans: Orphans,
    upload_lock: UploadLock,
    /// Whether the operator has declared the previous data directory lost (`--disk-lost`).
    disk_lost: bool,
}

impl ControlPlane {
    pub fn new(node: &SharedNode, telemetry: &Rc<Telemetry>, orphan_results: OrphanResults, disk_lost: bool) -> Self {
        Self {
            node: Rc::clone(node),
            telemetry: Rc::clone(telemetry),
            marks: Rc::default(),
            preflight: Rc::default(),
            claims: Claims::default(),
            upgrade: Upgrade::default(),
            removals: Removals::default(),
            orphans: Orphans::new(orphan_results),
            upload_lock: UploadLock::default(),
            disk_lost,
        }
    }

    /// Starts the tasks that run for as long as the node does.
    pub fn start(&self, autopilot_speed: u32, work_floor: u32) {
        let node = || Rc::clone(&self.node);
        let metrics = || Arc::clone(self.telemetry.metrics());
        spawn_local(catalog::follow(node(), self.removals.clone(), self.disk_lost));
        spawn_local(reporting::report(node()));
        spawn_local(self.orphans.clone().offer(node()));
        spawn_local(balance::spread(node(), metrics()));
        spawn_local(autopilot::run(node(), metrics(), autopilot_speed));
        spawn_local(slots::run(node(), metrics(), autopilot_speed, work_floor));
        spawn_local(catalog_fetch::hear(node()));
        spawn_local(loopback::guard(node()));
        spawn_local(upgrade::raise_old_catalog(node()));
        self.preflight.borrow().start(node());
    }

    /// Starts the background work that this turn has queued.
    pub fn start_jobs(&self, node: &Node) {
        let copies = node.supervisor().memory().frozen_copies();
        self.marks.borrow_mut().spill_exports(copies, || spill_file::SpillPlace::of(node));
        marks::start_jobs(&self.marks);
        preflight::start_checks(&self.preflight, node, &self.node);
    }

    pub fn tick(&self, node: &Node, now: Moment) {
        self.marks.borrow_mut().let_go_of_old(node.supervisor().memory().frozen_copies().is_critical(), now);
    }

    /// Retains a replica's snapshot at a mark.
    pub fn keep_mark(&self, shard: ShardId, marked: Marked, now: Moment) {
        self.marks.borrow_mut().keep(shard, marked, now);
    }

    pub fn destroy_leftovers(&self, shards: &[ShardId]) {
        self.removals.destroy_leftovers(&self.node.borrow(), shards);
    }

    /// Called when the log has forgotten a removed replica.
    pub fn finish_removal(&self, node: &Node, shard: ShardId) {
        self.removals.finish(node, &self.node, shard);
    }

    /// Serves a connection of `pontoon backup`, `restore` or `recover`. `first` is its first request, and `unread` the bytes after it.
    pub async fn serve_backup(&self, stream: &Stream, first: Vec<u8>, unread: Vec<u8>) {
        backup::serve(&self.node, &self.upload_lock, stream, first, unread).await;
    }

    /// Handles a proxy's request to a queue without a leader. Fails if the frame is malformed.
    pub fn handle_orphan_request(&self, node: &Node, key: ConnectionId, payload: &[u8]) -> Result<(), FrameError> {
        self.orphans.handle(node, &self.node, key, payload)
    }

    /// Handles one control request. It responds immediately, or when an engine has answered or the catalog's group has decided.
    /// Fails if the frame is malformed.
    pub fn handle_request(&self, node: &mut Node, key: ConnectionId, payload: &[u8]) -> Result<(), FrameError> {
        let (id, json) = split_numbered(payload)?;
        let Some(from) = Requester::of(node, key, id) else { return Ok(()) };
        match serde_json::from_slice(json) {
            Ok(request) => self.dispatch(node, from, request),
            Err(error) => from.reply(&ControlReply::Error(format!("not understood: {error}"))),
        }
        Ok(())
    }

    fn dispatch(&self, node: &mut Node, from: Requester, request: ControlRequest) {
        let shared = &self.node;
        match request {
            ControlRequest::Identify => from.reply(&ControlReply::Identity(Welcome {
                cluster: node.data().cluster(),
                node: node.name().clone(),
                incarnation: node.data().incarnation(),
                keeps_leases: node.data().keeps_leases(),
                start: None,
                release: Release::own(),
            })),
            ControlRequest::Status | ControlRequest::BriefStatus => {
                let lists_proxies = request == ControlRequest::Status;
                let telemetry = Rc::clone(&self.telemetry);
                from.reply_later(shared, async move |shared| {
                    ControlReply::Status(Box::new(status::report(shared, &telemetry, lists_proxies).await))
                });
            }
            ControlRequest::Measures => {
                let telemetry = Rc::clone(&self.telemetry);
                from.reply_later(shared, async move |_| ControlReply::Measures(telemetry.measures().await));
            }
            ControlRequest::Leaders => {
                from.reply_later(shared, async |shared| ControlReply::Leaders(status::leaders(shared).await));
            }
            ControlRequest::Vitals { events, samples } => {
                from.reply(&ControlReply::Vitals(self.telemetry.vitals(node, events, samples)))
            }
            ControlRequest::GiveLeadership { shard, to, term, reason, is_urgent } => {
                from.reply_in(node, shard, move |it| {
                    let given = it.engine.give_leadership(shard, to, term, &reason, is_urgent);
                    given.map_or_else(ControlReply::Error, |()| ControlReply::Done)
                })
            }
            ControlRequest::Catalog => {
                from.reply(&ControlReply::Catalog(node.supervisor().catalog().map(|c| Box::new((**c).clone()))));
            }
            ControlRequest::Init { catalog } => from.reply(&match init(node, *catalog) {
                Ok(()) => ControlReply::Initialized,
                Err(error) => ControlReply::Error(error.to_string()),
            }),
            ControlRequest::OfferSecret { text } => {
                let taken = take_offered_secret(node.keyring(), &node.file(), &text);
                from.reply(&taken.map_or_else(ControlReply::Error, |()| ControlReply::Done));
            }
            ControlRequest::Propose { text, origin } => {
                let ticket = from.ticket(node);
                preflight::handle_proposal(&mut self.preflight.borrow_mut(), node, ticket, text, origin);
            }
            ControlRequest::Foresee { text } => {
                let ticket = from.ticket(node);
                preflight::foresee(&mut self.preflight.borrow_mut(), node, ticket, &text);
            }
            ControlRequest::EvictLeaders { node: name, evicted } => {
                let ticket = from.ticket(node);
                registration::propose(node, ticket, &CatalogCommand::EvictLeaders { node: name, evicted });
            }
            ControlRequest::Pause { node: name, for_ms } => {
                let (ticket, since_ms) = (from.ticket(node), node.wall().get());
                let pause = Pause { node: name, since_ms, until_ms: for_ms.map(|ms| since_ms.saturating_add(ms)) };
                registration::propose(node, ticket, &CatalogCommand::Pause { pause });
            }
            ControlRequest::Raise { level, allows_eviction } => {
                let ticket = from.ticket(node);
                self.upgrade.handle(node, shared, ticket, level, allows_eviction);
            }
            ControlRequest::Report { commands }
                if commands.is_empty() || !commands.iter().all(|it| is_report(it, node)) =>
            {
                from.reply(&ControlReply::Error("a report has other commands in it, or none".to_owned()));
            }
            ControlRequest::Report { commands } => {
                let ticket = from.ticket(node);
                registration::propose_all(node, &[ticket], &commands);
            }
            ControlRequest::Backup(progress) => {
                let now = node.now();
                node.supervisor_mut().record_backup_progress(progress, now);
                from.reply(&ControlReply::Done);
            }
            ControlRequest::ChangeBackups { change } => {
                let ticket = from.ticket(node);
                registration::propose(node, ticket, &CatalogCommand::ChangeBackups { change });
            }
            ControlRequest::Recover { step } => {
                let ticket = from.ticket(node);
                registration::propose(node, ticket, &CatalogCommand::Recover { step });
            }
            ControlRequest::OfferResults { shard, results } => {
                from.reply_in(node, shard, move |it| orphans::handle_offer(it, shard, &results));
            }
            ControlRequest::SlotUsage { shard } => from.reply_in(node, shard, move |it| slot_usage(&it, shard)),
            ControlRequest::SlotLoad => {
                let uptime = self.telemetry.uptime(node.now());
                from.reply_later(shared, async move |shared| {
                    ControlReply::SlotLoad(slots::report(shared, uptime).await)
                });
            }
            ControlRequest::ReleaseLocks { shard, coordinator } => {
                from.reply_later(shared, async move |shared| release_locks(shared, shard, coordinator).await);
            }
            ControlRequest::Register { name, incarnation, disk_lost } => {
                let ticket = from.ticket(node);
                self.claims.handle(node, shared, ticket, name, incarnation, disk_lost);
            }
            ControlRequest::Hears { incarnation } => {
                from.reply(&ControlReply::Hears(node.connections().hears(incarnation, node.now())));
            }
            ControlRequest::Mark { shard, id } => node.engines().post(shard, move |it| {
                let ticket = it.answers.ticket(&from.outlet, from.id, shard);
                it.engine.log_mark((shard, id), ticket, it.now, it.wall, it.answers);
            }),
            ControlRequest::Digests { shard, id, index } => {
                spawn_local(marks::send_digests(Rc::clone(shared), Rc::clone(&self.marks), (shard, id), index, from));
            }
            ControlRequest::SlotKeys { shard, id, slot, from: position } => {
                self.marks.borrow_mut().list(shard, id, slot, position, from)
            }
            ControlRequest::Export { id, question } => {
                export::answer(node, &mut self.marks.borrow_mut(), id, question, from)
            }
            ControlRequest::EndVerification { shard, id, verdict } => {
                if self.marks.borrow_mut().let_go(shard, id) {
                    node.engines().post(shard, move |it| {
                        let Some(counts) = it.engine.replica_mut(shard).map(|replica| replica.counts_mut()) else {
                            return;
                        };
                        (counts.verifications, counts.last_verdict) = (counts.verifications + 1, Some(verdict));
                        it.engine.report_now();
                    });
                }
                from.reply(&ControlReply::Done);
            }
        }
    }
}

fn json(reply: &ControlReply) -> Vec<u8> {
    serde_json::to_vec(reply).expect("an answer is plain data")
}

/// The catalog's engine. Schedules the turn that passes its output on.
fn catalog_scope(node: &mut Node) -> Scope<'_> {
    node.wake();
    let (now, wall) = (node.now(), node.wall());
    node.supervisor_mut().catalog_scope(now, wall)
}

/// Replies to a request that has a ticket of the catalog's engine.
fn answer(node: &mut Node, ticket: Ticket, reply: &ControlReply) {
    catalog_scope(node).answers.reply(ticket, LogIndex(0), &json(reply));
}

/// Refuses such a request.
fn refuse(node: &mut Node, ticket: Ticket, reason: RefusalReason, leader: Option<ReplicaId>) {
    catalog_scope(node).answers.refuse(ticket, reason, leader);
}

fn is_report(command: &CatalogCommand, node: &Node) -> bool {
    match command {
        CatalogCommand::RecordOwners { .. }
        | CatalogCommand::RecordMembers { .. }
        | CatalogCommand::RetireShard { .. }
        | CatalogCommand::Place { .. }
        | CatalogCommand::Rebalance { .. } => true,
        CatalogCommand::GuardLoopback => node.supervisor().level() >= CLOSED_BY_DEFAULT_FROM,
        _ => false,
    }
}

/// Bootstraps the catalog of a new cluster on this node. This is atomic, and durable on return.
fn init(node: &mut Node, catalog: Catalog) -> Result<(), NodeDataError> {
    let replica = node.data_mut().found(catalog)?;
    node.supervisor_mut().add_replica(replica);
    if let Some(replica) = catalog_scope(node).engine.replica_mut(ShardId::CATALOG) {
        replica.group_mut().campaign();
    }
    node.follow_catalog();
    Ok(())
}

fn slot_usage(scope: &Scope<'_>, shard: ShardId) -> ControlReply {
    let Some(keyspace) = scope.engine.replica(shard).and_then(|replica| replica.keyspace()) else {
        return ControlReply::Error(NO_REPLICA.to_owned());
    };
    let held = keyspace.slot_sizes().filter(|(_, size)| size.keys > 0);
    ControlReply::SlotUsage(held.map(|(slot, size)| SlotUsage { slot, keys: size.keys, bytes: size.bytes }).collect())
}

async fn release_locks(shared: &SharedNode, shard: ShardId, coordinator: ShardId) -> ControlReply {
    /// Maximum keys reported per slot.
    const KEYS_MAX: usize = 20;
    let released = shared.borrow().call(shard, move |Scope { engine, answers, now, wall, .. }| {
        let slots = engine.release_locks((shard, coordinator), now, wall, answers)?;
        Some((slots, engine.replica(shard)?.keyspace()?.freeze()))
    });
    let Some((slots, state)) = released.await.flatten() else {
        return ControlReply::Error("it does not lead the shard now".to_owned());
    };
    tracing::warn!(%shard, %coordinator, slots = slots.len(), "an operator is releasing locks without applying their writes");
    let with_keys = move |slot| {
        let SlotKeys { keys, next, .. } = state.slot_keys(slot, 0, KEYS_MAX)?;
        Some(ReleasedSlot { slot, keys: keys.into_iter().map(|it| it.key).collect(), has_more: next.is_some() })
    };
    // The keys may be on disk.
    let listed = spawn_blocking(move || slots.into_iter().filter_map(with_keys).collect()).await;
    listed.map_or_else(|error| ControlReply::Error(error.to_string()), ControlReply::Released)
}
