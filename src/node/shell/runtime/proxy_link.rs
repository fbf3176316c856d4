//! The main thread's part of a proxy's connection: the handshake, heartbeats and reports. It uses no sockets or clocks, so the shell and
//! the simulation share it.

use super::connections::Connections;
use crate::net::Moment;
use crate::net::cgroup::machine_memory_bytes;
use crate::node::supervisor::Supervisor;
use crate::node::workers::{ConnectionId, Dialect};
use crate::protocol::internal::control::{Hello, PeerRole, ProxyReport, Welcome};
use crate::protocol::internal::frame::{
    Assembler, FrameError, Heartbeat, Kind, NodeStatus, PREAMBLE, put_numbered, split_frame, split_numbered,
};
use crate::protocol::internal::node_start::NodeStart;
use crate::protocol::reports::memory::{MemoryReport, SettingChange};
use crate::topology::gates::SHARED_EVENTS_FROM;
use crate::topology::{Catalog, CatalogCommand, ClusterId, Incarnation, Level, LogTime, NodeName, Release};

/// The longest `Hello` or `Welcome`.
const HELLO_BYTES_MAX: usize = 64 * 1024;

/// Parses a greeting of this kind at the start of `bytes`, after the preamble if one is expected. Returns its payload and the
/// bytes consumed, or `None` if more input is needed.
///
/// # Errors
/// The input is not the expected greeting.
pub fn greeting(bytes: &[u8], preamble: bool, kind: Kind) -> Result<Option<(Vec<u8>, usize)>, String> {
    let start = if preamble { PREAMBLE.len() } else { 0 };
    if bytes.len() > HELLO_BYTES_MAX {
        return Err("an incomplete handshake".to_owned());
    }
    if preamble && !PREAMBLE.starts_with(&bytes[..bytes.len().min(start)]) {
        return Err("not a Pontoon connection, or one of another format version".to_owned());
    }
    let Some(rest) = bytes.get(start..) else { return Ok(None) };
    let Some(frame) = split_frame(rest).map_err(|e| e.to_string())? else { return Ok(None) };
    let mut assembler = Assembler::new(HELLO_BYTES_MAX);
    match assembler.push(frame).map_err(|e| e.to_string())? {
        Some(m) if m.kind == kind => Ok(Some((m.payload.to_vec(), start + frame.consumed))),
        Some(m) if m.kind == Kind::Goodbye => Err(String::from_utf8_lossy(m.payload).into_owned()),
        _ => Err("an unexpected frame instead of a handshake".to_owned()),
    }
}

/// A node's identity, which it announces and checks new peers against.
#[derive(Clone, Copy, Debug)]
pub struct Host<'a> {
    pub name: &'a NodeName,
    pub cluster: Option<ClusterId>,
    pub incarnation: Incarnation,
    /// Whether leaders may rely on leases from its replicas.
    pub keeps_leases: bool,
    /// The cluster's feature level, as far as the node knows.
    pub level: Level,
    pub catalog: Option<&'a Catalog>,
    pub start: &'a NodeStart,
}

/// Validates a peer's `Hello`: cluster, node and incarnation must match.
///
/// # Errors
/// The reason for rejecting the peer.
pub fn judge(host: Host<'_>, hello: &Hello) -> Result<Welcome, String> {
    let me = host.name;
    if let Some(to) = hello.to.as_ref().filter(|to| *to != me) {
        return Err(format!("this is node `{me}`, not `{to}`"));
    }
    if let (Some(mine), Some(theirs)) = (host.cluster, hello.cluster)
        && mine != theirs
    {
        return Err(format!("node `{me}` belongs to cluster {mine}, not {theirs}"));
    }
    // A release below the cluster's feature level would drop the catalog fields that it does not know, and pass the rest on.
    hello.release.check(host.level)?;
    if hello.role == PeerRole::Node {
        let name = NodeName::new(&hello.name);
        if let Some(theirs) = hello.incarnation.filter(|theirs| host.catalog.is_some_and(|c| c.is_retired(*theirs))) {
            return Err(format!("node `{name}`: incarnation {theirs} was retired and cannot be used again"));
        }
        let record = host.catalog.and_then(|c| c.nodes.get(&name));
        let known = record.and_then(|r| r.incarnation);
        if let (Some(known), Some(theirs)) = (known, hello.incarnation)
            && known != theirs
        {
            return Err(format!("node `{name}` is known by its incarnation {known}, and this one is {theirs}"));
        }
    }
    Ok(Welcome {
        cluster: host.cluster,
        node: me.clone(),
        incarnation: host.incarnation,
        keeps_leases: host.keeps_leases,
        start: (hello.role == PeerRole::Proxy).then(|| host.start.clone()),
        release: Release::own(),
    })
}

/// The protocol of an admitted connection.
pub const fn dialect(hello: &Hello) -> Dialect {
    match hello.role {
        PeerRole::Proxy => Dialect::Proxy,
        PeerRole::Node | PeerRole::Operator => Dialect::Control,
    }
}

/// Responds to a heartbeat on the connection `key`.
pub fn handle_heartbeat(
    supervisor: &Supervisor,
    connections: &mut Connections,
    key: ConnectionId,
    heartbeat: Heartbeat,
    now: Moment,
) {
    let Some(connection) = connections.peek(key) else { return };
    supervisor.engines().hub().heartbeat(&connection.outlet, now);
    let (told, level, is_proxy) =
        (connection.told.max(heartbeat.revision), connection.outlet.level, connection.is_proxy());
    // Nodes only want the catalog, and do not route requests.
    let mut status =
        NodeStatus { sequence: heartbeat.sequence, revision: supervisor.revision(), ..NodeStatus::default() };
    if is_proxy {
        if connections.status_deltas.is_old(now) {
            connections.status_deltas.look(supervisor.views().statuses(), now);
        }
        status = connections.status_deltas.tell(status.sequence, status.revision, heartbeat.known);
    }
    // A release below the cluster's feature level would drop the catalog fields that it does not know, and pass the rest on. It may still be connected if it arrived
    // while the feature level was raised, or if a full disk keeps this node from adopting the feature level.
    let newer = supervisor.catalog().filter(|c| c.revision > told && c.level.demanded() <= level);
    let newer = newer.map(|catalog| connections.encoded(catalog));
    let Some(connection) = connections.get(key) else { return };
    // The catalog may be large and slow to transmit, so send it only once.
    connection.told = newer.as_ref().map_or(connection.told, |(revision, _)| *revision);
    connection.board_told = status.version;
    connection.outlet.send(|out| {
        newer.into_iter().for_each(|(revision, json)| put_numbered(out, Kind::Catalog, revision.0, &json));
        status.put(out);
    });
}

/// Stores the report of the proxy on the connection `key`.
/// Fails if the report is malformed, or the peer is not a proxy.
pub fn handle_report(connections: &mut Connections, key: ConnectionId, payload: &[u8]) -> Result<(), FrameError> {
    let malformed = FrameError::Malformed("proxy report");
    if payload.len() > ProxyReport::BYTES_MAX {
        return Err(malformed);
    }
    let report = serde_json::from_slice(payload).map_err(|_| malformed)?;
    let Some(connection) = connections.get(key) else { return Ok(()) };
    if !connection.is_proxy() {
        return Err(malformed);
    }
    super::roster::store_report(connections, key, report);
    Ok(())
}

/// Responds to a [memory](crate::protocol::reports::memory) request. The catalog's leader also proposes any change that it carries.
/// Fails if the request is malformed.
pub fn handle_memory_request(
    supervisor: &mut Supervisor,
    connections: &Connections,
    key: ConnectionId,
    payload: &[u8],
    now: Moment,
    wall: LogTime,
) -> Result<(), FrameError> {
    let (number, json) = split_numbered(payload)?;
    let change: Option<SettingChange> = serde_json::from_slice(json).map_err(|_| FrameError::Malformed("memory"))?;
    let process = Some(crate::node::memory::process::measure());
    let report = MemoryReport { process, machine_bytes: machine_memory_bytes(), ..supervisor.memory_report() };
    let command = match change {
        Some(SettingChange::Memory(change)) if change.config != report.config => {
            Some(CatalogCommand::SetMemory { change })
        }
        Some(SettingChange::Events(change)) if supervisor.level() >= SHARED_EVENTS_FROM => {
            Some(CatalogCommand::SetEvents { change })
        }
        _ => None,
    };
    if let Some(command) = command {
        let scope = supervisor.catalog_scope(now, wall);
        scope.engine.catalog_commands(&[command], &[], now, wall, scope.answers);
    }
    let json = serde_json::to_vec(&report).expect("a report is plain data");
    connections.send(key, |out| put_numbered(out, Kind::Memory, number, &json));
    Ok(())
}

/// Pushes replica status changes to all proxies.
pub fn push_status(supervisor: &Supervisor, connections: &mut Connections, now: Moment) {
    connections.status_deltas.look(supervisor.views().statuses(), now);
    for key in connections.proxies() {
        let since = connections.peek(key).map_or(0, |connection| connection.board_told);
        let status = connections.status_deltas.tell(0, supervisor.revision(), since);
        if let Some(connection) = connections.get(key) {
            connection.board_told = status.version;
            connection.outlet.send(|out| status.put(out));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::node::options::EngineOptions;
    use crate::node::workers::Engines;
    use crate::topology::{Revision, ShardsConfig};

    #[test]
    fn who_does_not_understand_the_level_is_given_no_catalog() {
        let text = "version = 1\n[[node]]\nname = \"n1\"\naddr = \"h:1\"\n[[shard]]\nname = \"a\"\nnodes = [\"n1\"]\n";
        let file = ShardsConfig::parse(text, "f").unwrap();
        let mut catalog = Catalog::found(ClusterId(1), 0, &file, &BTreeMap::new());
        let (mut supervisor, _) = Supervisor::new(NodeName::new("n1"), EngineOptions::default(), 1, 0);
        let mut connections = Connections::default();
        for (cluster, theirs, is_given) in
            [(7, 8, false), (7, 9, true), (8, 8, true), (8, 9, true), (9, 8, false), (9, 9, true)]
        {
            catalog.apply(&CatalogCommand::Raise { level: Level(cluster), version: 1 });
            supervisor.adopt_catalog(catalog.clone().into());
            let outlet = supervisor.engines().open(Dialect::Control, Level(theirs));
            connections.insert(outlet.clone(), None, None);
            let heartbeat = Heartbeat { sequence: 1, revision: Revision(0), known: 0 };
            handle_heartbeat(&supervisor, &mut connections, outlet.id, heartbeat, Moment::default());
            let mut sent = Vec::new();
            outlet.take(&mut sent);
            let (mut out, mut kinds) = (&sent[..], Vec::new());
            let mut assembler = Assembler::new(1 << 20);
            while let Some(frame) = split_frame(out).unwrap() {
                out = &out[frame.consumed..];
                kinds.extend(assembler.push(frame).unwrap().map(|message| message.kind));
            }
            let expected = [Kind::Catalog, Kind::Status];
            assert_eq!(kinds, expected[usize::from(!is_given)..], "level {theirs} in a cluster at {cluster}");
        }
    }

    #[test]
    fn proxies_say_who_they_are_each_process_once_and_nobody_else_does() {
        let hello = |role| Hello {
            role,
            cluster: None,
            name: "p".to_owned(),
            incarnation: None,
            to: None,
            release: Release::own(),
        };
        let (engines, mut connections) = (Engines::new(1), Connections::default());
        let keys = [PeerRole::Proxy, PeerRole::Proxy, PeerRole::Operator].map(|role| {
            let outlet = engines.open(dialect(&hello(role)), Level::NEWEST);
            connections.insert(outlet.clone(), None, None);
            outlet.id
        });
        let says = |trouble: Option<&str>| {
            let (name, run_id, port) = ("p".to_owned(), "77".to_owned(), 6379);
            let file_trouble = trouble.map(str::to_owned);
            let report =
                ProxyReport { name, run_id, port, file_trouble, release: Release::own(), ..ProxyReport::default() };
            serde_json::to_vec(&report).unwrap()
        };
        for key in &keys[..2] {
            handle_report(&mut connections, *key, &says(Some("stale"))).unwrap();
        }
        let told: Vec<_> = connections.proxy_reports().into_iter().map(|(_, r)| r.file_trouble.clone()).collect();
        assert_eq!(told, [Some("stale".to_owned())], "two workers of one process");
        keys[..2].iter().for_each(|key| handle_report(&mut connections, *key, &says(None)).unwrap());
        assert_eq!(connections.proxy_reports()[0].1.file_trouble, None);
        let malformed = Err(FrameError::Malformed("proxy report"));
        assert_eq!(handle_report(&mut connections, keys[2], &says(None)), malformed);
        assert_eq!(handle_report(&mut connections, keys[0], b"{"), malformed);
        assert_eq!(handle_report(&mut connections, keys[0], &[b' '; ProxyReport::BYTES_MAX + 1]), malformed);
        keys.iter().for_each(|key| connections.remove(*key));
        assert!(connections.proxy_reports().is_empty());
    }
}
