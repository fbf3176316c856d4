//! The control plane: handles requests from operators' commands and from other nodes (`protocol::internal::control`).

pub(super) mod backup;
pub mod balance;
pub(super) mod catalog;
mod export;
pub mod marks;
pub(super) mod orphans;
pub(super) mod preflight;
pub(super) mod registration;
pub(super) mod removal;
pub(super) mod reporting;
pub(super) mod upgrade;

use std::sync::Arc;

use super::data_dir::NodeDataError;
use super::engine::Room;
use super::server::Node;
use crate::node::answers::{Answers, Ticket};
use crate::protocol::internal::control::{
    ActivityReport, ClockReport, ControlReply, ControlRequest, DiskReport, NodeReport, ProxyReport, ReleasedSlot,
    ReplicaReport, SlotUsage, TypeReport, Welcome,
};
use crate::protocol::internal::frame::{FrameError, Kind, put_numbered, split_numbered};
use crate::protocol::reports::backups::BackupSummary;
use crate::protocol::reports::verification::{MarkDigests, MarkId, SlotKeys};
use crate::topology::{Catalog, CatalogCommand, LogIndex, Release, ShardId, ShardName};

/// Handles one control request. It responds immediately, or when the catalog's group has decided.
/// Fails if the frame is malformed.
pub fn handle(node: &mut Node, key: usize, payload: &[u8]) -> Result<(), FrameError> {
    let (id, json) = split_numbered(payload)?;
    let reply = match serde_json::from_slice(json) {
        Err(error) => ControlReply::Error(format!("not understood: {error}")),
        Ok(ControlRequest::Identify) => ControlReply::Identity(Welcome {
            cluster: node.data.cluster(),
            node: node.name.clone(),
            incarnation: node.data.incarnation(),
            keeps_leases: node.data.keeps_leases(),
            release: Release::own(),
        }),
        Ok(ControlRequest::Status) => ControlReply::Status(Box::new(report(node))),
        Ok(ControlRequest::Measures) => ControlReply::Measures(super::telemetry::measures::report(node)),
        Ok(ControlRequest::Leaders) => ControlReply::Leaders(node.engine.leaders_report()),
        Ok(ControlRequest::Vitals { events }) => ControlReply::Vitals(super::telemetry::vitals::report(node, events)),
        Ok(ControlRequest::GiveLeadership { shard, to, term, reason }) => {
            let given = node.engine.give_leadership(shard, to, term, &reason);
            node.wake.notify_one();
            given.map_or_else(ControlReply::Error, |()| ControlReply::Done)
        }
        Ok(ControlRequest::Catalog) => ControlReply::Catalog(node.engine.catalog().map(|c| Box::new((**c).clone()))),
        Ok(ControlRequest::Init { catalog }) => match init(node, *catalog) {
            Ok(()) => ControlReply::Initialized,
            Err(error) => ControlReply::Error(error.to_string()),
        },
        Ok(ControlRequest::Propose { text, origin }) => {
            let ticket = node.connections.ticket(key, id, 0, 0, ShardId::CATALOG);
            preflight::take(node, ticket, text, origin);
            return Ok(());
        }
        Ok(ControlRequest::Foresee { text }) => {
            let ticket = node.connections.ticket(key, id, 0, 0, ShardId::CATALOG);
            preflight::foresee(node, ticket, &text);
            return Ok(());
        }
        Ok(ControlRequest::EvictLeaders { node: name, evicted }) => {
            let ticket = node.connections.ticket(key, id, 0, 0, ShardId::CATALOG);
            registration::propose(node, ticket, &CatalogCommand::EvictLeaders { node: name, evicted });
            return Ok(());
        }
        Ok(ControlRequest::Raise { level }) => {
            let ticket = node.connections.ticket(key, id, 0, 0, ShardId::CATALOG);
            upgrade::take(node, ticket, level);
            return Ok(());
        }
        Ok(ControlRequest::Report { commands }) if commands.is_empty() || !commands.iter().all(is_report) => {
            ControlReply::Error("a report has other commands in it, or none".to_owned())
        }
        Ok(ControlRequest::Report { commands }) => {
            let ticket = node.connections.ticket(key, id, 0, 0, ShardId::CATALOG);
            registration::propose_all(node, &[ticket], &commands);
            return Ok(());
        }
        Ok(ControlRequest::Backup(progress)) => {
            node.engine.record_backup_progress(&progress, node.clock.now());
            ControlReply::Done
        }
        Ok(ControlRequest::ChangeBackups { change }) => {
            let ticket = node.connections.ticket(key, id, 0, 0, ShardId::CATALOG);
            backup::change(node, ticket, change);
            return Ok(());
        }
        Ok(ControlRequest::OfferResults { shard, results }) => orphans::take_offer(node, shard, &results),
        Ok(ControlRequest::SlotUsage { shard }) => slot_usage(node, shard),
        Ok(ControlRequest::ReleaseLocks { shard, coordinator }) => release_locks(node, shard, coordinator),
        Ok(ControlRequest::Register { name, incarnation, disk_lost }) => {
            let ticket = node.connections.ticket(key, id, 0, 0, ShardId::CATALOG);
            registration::take(node, ticket, name, incarnation, disk_lost);
            return Ok(());
        }
        Ok(ControlRequest::Hears { incarnation }) => {
            ControlReply::Hears(node.connections.hears(incarnation, node.clock.now()))
        }
        Ok(ControlRequest::Mark { shard, id: mark }) => {
            let ticket = node.connections.ticket(key, id, 0, 0, shard);
            let (now, wall) = (node.clock.now(), node.clock.wall());
            node.engine.log_mark((shard, mark), ticket, now, wall, &mut node.connections);
            return Ok(());
        }
        Ok(ControlRequest::Digests { shard, id: mark, index }) => match digests(node, shard, mark, index) {
            Digests::Here(json) => {
                put(node, key, id, &json);
                return Ok(());
            }
            Digests::Not(reply) => *reply,
        },
        Ok(ControlRequest::SlotKeys { shard, id: mark, slot, from }) => {
            let ticket = node.connections.ticket(key, id, 0, 0, shard);
            if node.marks.list(shard, mark, slot, from, ticket) {
                return Ok(());
            }
            ControlReply::Error("the snapshot for this mark has been discarded".to_owned())
        }
        Ok(ControlRequest::Export { id: mark, question }) => {
            let (reply, bytes) = export::answer(node, mark, question);
            let json = serde_json::to_vec(&reply).expect("an answer is plain data");
            put(node, key, id, &[&json[..], &[0], &bytes].concat());
            return Ok(());
        }
        Ok(ControlRequest::EndVerification { shard, id: mark, verdict }) => {
            if node.marks.let_go(shard, mark)
                && let Some(replica) = node.engine.replica_mut(shard)
            {
                let counts = replica.counts_mut();
                (counts.verifications, counts.last_verdict) = (counts.verifications + 1, Some(verdict));
            }
            ControlReply::Done
        }
    };
    put(node, key, id, &serde_json::to_vec(&reply).expect("an answer is plain data"));
    Ok(())
}

/// Replies to a control request that has a ticket.
fn answer(node: &mut Node, ticket: Ticket, reply: &ControlReply) {
    let json = serde_json::to_vec(reply).expect("an answer is plain data");
    node.connections.reply(ticket, LogIndex(0), &json);
}

fn put(node: &mut Node, key: usize, id: u64, json: &[u8]) {
    if let Some(connection) = node.connections.get_dirty(key) {
        put_numbered(&mut connection.outlet.out, Kind::ControlReply, id, json);
    }
}

/// The result of a request for a mark's digests.
enum Digests {
    /// The answer, as JSON.
    Here(Arc<[u8]>),
    /// The reply that explains why there are none.
    Not(Box<ControlReply>),
}

fn digests(node: &mut Node, shard: ShardId, mark: MarkId, index: LogIndex) -> Digests {
    let Some(replica) = node.engine.replica(shard) else {
        return Digests::Not(Box::new(ControlReply::Error("it has no replica of the shard".to_owned())));
    };
    if let Some(reason) = replica.failure() {
        return Digests::Not(Box::new(ControlReply::Error(format!("the replica stopped: {reason}"))));
    }
    let applied = replica.applied();
    node.wake.notify_one();
    Digests::Not(Box::new(ControlReply::Digests(match node.marks.digests(shard, mark) {
        Some(Some(json)) => return Digests::Here(json),
        None if applied >= index => MarkDigests::Passed,
        Some(None) | None => MarkDigests::Pending { applied },
    })))
}

const fn is_report(command: &CatalogCommand) -> bool {
    matches!(
        command,
        CatalogCommand::RecordOwners { .. } | CatalogCommand::RecordMembers { .. } | CatalogCommand::RetireShard { .. }
    )
}

/// Bootstraps the catalog of a new cluster on this node. This is atomic, and durable on return.
fn init(node: &mut Node, catalog: Catalog) -> Result<(), NodeDataError> {
    let replica = node.data.found(catalog)?;
    node.engine.add_replica(replica);
    if let Some(replica) = node.engine.replica_mut(ShardId::CATALOG) {
        replica.group_mut().campaign();
    }
    node.wake.notify_one();
    Ok(())
}

fn slot_usage(node: &Node, shard: ShardId) -> ControlReply {
    let Some(keyspace) = node.engine.replica(shard).and_then(|replica| replica.keyspace()) else {
        return ControlReply::Error("it has no replica of the shard".to_owned());
    };
    let held = keyspace.slot_sizes().filter(|(_, size)| size.keys > 0);
    ControlReply::SlotUsage(held.map(|(slot, size)| SlotUsage { slot, keys: size.keys, bytes: size.bytes }).collect())
}

fn release_locks(node: &mut Node, shard: ShardId, coordinator: ShardId) -> ControlReply {
    /// Maximum keys reported per slot.
    const KEYS_MAX: usize = 20;
    let (now, wall) = (node.clock.now(), node.clock.wall());
    let released = node.engine.release_locks((shard, coordinator), now, wall, &mut node.connections);
    node.wake.notify_one();
    let Some((slots, state)) =
        released.zip(node.engine.replica(shard).and_then(|replica| Some(replica.keyspace()?.freeze())))
    else {
        return ControlReply::Error("it does not lead the shard now".to_owned());
    };
    tracing::warn!(%shard, %coordinator, slots = slots.len(), "an operator is releasing locks without applying their writes");
    let with_keys = |slot| {
        let SlotKeys { keys, next, .. } = state.slot_keys(slot, 0, KEYS_MAX)?;
        Some(ReleasedSlot { slot, keys: keys.into_iter().map(|it| it.key).collect(), has_more: next.is_some() })
    };
    ControlReply::Released(slots.into_iter().filter_map(with_keys).collect())
}

fn report(node: &Node) -> NodeReport {
    /// Maximum queues reported per shard.
    const QUEUES_MAX: usize = 1000;
    const DIFFERS: &str = "scripts ran differently there than on the leader, so it is receiving the leader's snapshot";
    let catalog = node.engine.catalog();
    let now = node.clock.now();
    let backup_until_ms = BackupSummary::latest_ms(&node.engine.backups(now));
    let replicas = node.engine.replicas().map(|replica| {
        let status = replica.status(now, node.clock.wall());
        let record = catalog.and_then(|c| c.shard(replica.shard()));
        let usage = replica.machine().usage();
        let types = usage.by_type.iter().filter(|(_, held)| held.keys > 0);
        let types =
            types.map(|(kind, held)| (kind.name().to_owned(), TypeReport { keys: held.keys, bytes: held.bytes }));
        ReplicaReport {
            shard: replica.shard(),
            name: record.map_or_else(|| ShardName::new(&replica.shard().to_string()), |r| r.name.clone()),
            replica: replica.id(),
            role: status.role,
            term: status.term,
            leader: status.leader,
            applied: status.applied,
            committed: status.committed,
            keys: usage.keys,
            bytes: usage.bytes,
            types: types.collect(),
            databases: replica.machine().databases(),
            activity: replica.keyspace().map_or_else(ActivityReport::default, |keyspace| ActivityReport {
                clients_blocked: keyspace.attached_count() + replica.txn().listeners.count() as u64,
                clients_detached: keyspace.detached_count(),
                locks: keyspace.ledger().report(status.log_time),
                transactions: replica.txn().counts().report(),
                queues: replica.queue_reports(now, node.clock.wall(), QUEUES_MAX),
                scripts: keyspace.scripts_report(),
                backup_until_ms,
                catch_up: record.and_then(|record| replica.catch_up_report(record)),
            }),
            slots: replica.machine().slots(),
            readable: status.readable,
            voters: replica.group().members().all_voters().collect(),
            change: catalog.and_then(|c| super::members::describe_change(replica.shard(), replica.group(), c)),
            failed: replica
                .failure()
                .map(str::to_owned)
                .or_else(|| replica.log().has_diverged().then(|| DIFFERS.to_owned())),
            orphan: status.orphan,
            moves: catalog.map_or_else(Vec::new, |catalog| replica.moves(catalog, now)),
        }
    });
    NodeReport {
        node: node.name.clone(),
        cluster: node.data.cluster(),
        incarnation: Some(node.data.incarnation()),
        revision: node.engine.revision(),
        version: catalog.map_or(0, |c| c.version),
        replicas: replicas.collect(),
        memory_bytes: node.engine.memory().used_bytes(),
        memory_limit_bytes: node.engine.memory().limit_bytes(),
        own_limits: Some(node.engine.memory().own_limits()),
        evicted_keys: node.engine.memory().report().evicted_keys,
        disk: DiskReport {
            free_bytes: node.engine.disks().free_bytes(),
            wanted_bytes: node.engine.disks().wanted_bytes(),
            is_full: node.engine.disks().room() < Room::Enough,
        },
        clock: ClockReport {
            date_ms: Some(node.clock.wall().get()),
            off_ms: node.engine.clocks().off_ms(),
            is_far: node.engine.clocks().is_far(),
        },
        move_bytes_per_second: node.engine.move_options().bytes_per_second,
        file_trouble: node.file_trouble.reason(catalog.map_or(0, |c| c.version)),
        leaders: node.engine.leaders_report(),
        proxies: proxies(node),
        backups: node.engine.backup_reports(now),
        tls: if node.engine.level().is_first() { node.keyring().load().report() } else { node.links.table.report() },
        users: node
            .connections
            .clients
            .as_ref()
            .map(|clients| clients.env.process().access.report(now))
            .unwrap_or_default(),
        release: Release::own(),
        up_ms: u64::try_from(node.clock.now().since(node.vitals.started).as_millis()).unwrap_or(u64::MAX),
    }
}

fn proxies(node: &Node) -> Vec<ProxyReport> {
    let told = node.connections.proxy_reports().into_iter().map(|(key, report)| {
        let from = node.connections.peek(key).and_then(|connection| connection.outlet.stream.socket().peer_addr().ok());
        // Each worker of a proxy learns the feature level independently.
        let workers = node.connections.proxies_heard().filter(|(other, _)| other.run_id == report.run_id);
        let offered_level = workers.map(|(worker, _)| worker.offered_level).min().flatten();
        ProxyReport { from: from.map(|address| address.ip().to_string()), offered_level, ..report.clone() }
    });
    told.collect()
}
