//! Handles a proxy's connection to a node: the handshake, requests and heartbeats.
//!
//! It uses no sockets or clocks, so the shell and the simulation share the same admission code. This is the only place that decides
//! whether a frame of a refused generation is refused again (docs/internals/consistency.md: in order, R1).

use super::connections::{Connections, Dialect, Refused};
use crate::net::Moment;
use crate::node::answers::Answers;
use crate::node::engine::Engine;
use crate::protocol::internal::control::{Hello, PeerRole, ProxyReport, Welcome};
use crate::protocol::internal::frame::{
    Assembler, FrameError, Heartbeat, Kind, NodeStatus, PREAMBLE, RefusalReason, RequestHead, put_numbered,
    split_frame, split_numbered,
};
use crate::protocol::internal::pubsub::ToHub;
use crate::topology::{
    Catalog, CatalogCommand, ClusterId, Incarnation, Level, LogTime, MemoryChange, NodeName, Release,
};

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
    // An older release would drop the catalog fields that it does not know, and pass the rest on.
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
        release: Release::own(),
    })
}

/// The protocol of an admitted connection.
pub fn dialect(hello: &Hello) -> Dialect {
    match hello.role {
        PeerRole::Proxy => Dialect::Proxy(Refused::default()),
        PeerRole::Node | PeerRole::Operator => Dialect::Control,
    }
}

/// Handles a proxy's request on the connection `key`. Fails if the request is malformed, or the peer is not a proxy.
pub fn take_request<S>(
    engine: &mut Engine,
    connections: &mut Connections<S>,
    key: usize,
    payload: &[u8],
    now: Moment,
    wall: LogTime,
) -> Result<(), FrameError> {
    let (head, body) = RequestHead::decode(payload)?;
    if !engine.can_be_logged(&head, body) {
        return Err(FrameError::Malformed("write"));
    }
    let ticket = connections.ticket(key, head.id, head.client, head.generation, head.shard);
    let Some(connection) = connections.get(key) else { return Ok(()) };
    let Dialect::Proxy(refused) = &mut connection.dialect else { return Err(FrameError::Malformed("request")) };
    if !refused.admits(head.client, head.shard, head.generation) {
        // A request that fails now has no place in its client's order. Otherwise a thousand of them would be retried one after another.
        let is_full = engine.is_full_for(&head, body);
        let reason = if is_full { RefusalReason::DiskFull } else { RefusalReason::Superseded };
        connections.refuse(ticket, reason, None);
        return Ok(());
    }
    refused.hear(now);
    engine.request(&head, body, ticket, now, wall, connections);
    Ok(())
}

/// Responds to a heartbeat on the connection `key`.
pub fn take_heartbeat<S>(
    engine: &Engine,
    connections: &mut Connections<S>,
    key: usize,
    heartbeat: Heartbeat,
    now: Moment,
    wall: LogTime,
) {
    connections.with_hub(|hub, out| hub.heartbeat(key as u32, now, out));
    if connections.status_deltas.is_old(now) {
        connections.status_deltas.look(engine.statuses(now, wall), now);
    }
    let status = connections.status_deltas.tell(heartbeat.sequence, engine.revision(), heartbeat.known);
    let Some((told, level)) = connections.peek(key).map(|c| (c.told.max(heartbeat.revision), c.level)) else { return };
    // An older release would drop the catalog fields that it does not know, and pass the rest on. It may still be connected if it arrived
    // while the feature level was raised, or if a full disk keeps this node from adopting the feature level.
    let newer = engine.catalog().filter(|c| c.revision > told && c.level <= level);
    let newer = newer.map(|catalog| connections.encoded(catalog));
    let Some(connection) = connections.get_dirty(key) else { return };
    if let Some((revision, json)) = newer {
        // The catalog may be large and slow to transmit, so send it only once.
        connection.told = revision;
        put_numbered(&mut connection.outlet.out, Kind::Catalog, revision.0, &json);
    }
    if let Dialect::Proxy(refused) = &mut connection.dialect {
        refused.hear(now);
        refused.age(now);
        connection.board_told = status.version;
        status.put(&mut connection.outlet.out);
    } else {
        // Nodes only want the catalog, and do not route requests.
        NodeStatus { sequence: status.sequence, revision: status.revision, ..NodeStatus::default() }
            .put(&mut connection.outlet.out);
    }
}

/// Stores the report of the proxy on the connection `key`.
/// Fails if the report is malformed, or the peer is not a proxy.
pub fn take_report<S>(connections: &mut Connections<S>, key: usize, payload: &[u8]) -> Result<(), FrameError> {
    let malformed = FrameError::Malformed("proxy report");
    if payload.len() > ProxyReport::BYTES_MAX {
        return Err(malformed);
    }
    let report = serde_json::from_slice(payload).map_err(|_| malformed)?;
    let Some(connection) = connections.get(key) else { return Ok(()) };
    if !matches!(connection.dialect, Dialect::Proxy(_)) {
        return Err(malformed);
    }
    connection.proxy = Some(report);
    Ok(())
}

/// Responds to a [memory](crate::protocol::reports::memory) request. The catalog's leader also proposes any change that it carries.
/// Fails if the request is malformed.
pub fn take_memory<S>(
    engine: &mut Engine,
    connections: &mut Connections<S>,
    key: usize,
    payload: &[u8],
    now: Moment,
    wall: LogTime,
) -> Result<(), FrameError> {
    let (number, json) = split_numbered(payload)?;
    let change: Option<MemoryChange> = serde_json::from_slice(json).map_err(|_| FrameError::Malformed("memory"))?;
    let report = engine.memory().report();
    if let Some(change) = change.filter(|change| change.config != report.config && !engine.level().is_first()) {
        engine.catalog_commands(&[CatalogCommand::SetMemory { change }], &[], now, wall, connections);
    }
    if let Some(connection) = connections.get_dirty(key) {
        let json = serde_json::to_vec(&report).expect("a report is plain data");
        put_numbered(&mut connection.outlet.out, Kind::Memory, number, &json);
    }
    Ok(())
}

/// Handles a [pub/sub](crate::protocol::internal::pubsub) frame. Fails if the frame is malformed.
pub fn take_for_hub<S>(
    engine: &Engine,
    connections: &mut Connections<S>,
    key: usize,
    payload: &[u8],
    now: Moment,
    wall: LogTime,
) -> Result<(), FrameError> {
    let frame = ToHub::decode(payload)?;
    connections.with_hub(|hub, out| {
        hub.start_relay(now, wall);
        // The replica may have applied nothing since its snapshot was loaded.
        if let ToHub::Follow { feed, .. } = frame
            && let Some(progress) = engine.replica(feed).and_then(|replica| replica.log().progress())
        {
            hub.resume(progress, now);
        }
        hub.take(key as u32, frame, now, out)
    })
}

/// Pushes replica status changes to all proxies.
pub fn push_status<S>(engine: &Engine, connections: &mut Connections<S>, now: Moment, wall: LogTime) {
    connections.status_deltas.look(engine.statuses(now, wall), now);
    for key in connections.proxies() {
        let since = connections.peek(key).map_or(0, |connection| connection.board_told);
        let status = connections.status_deltas.tell(0, engine.revision(), since);
        if let Some(connection) = connections.get_dirty(key) {
            connection.board_told = status.version;
            status.put(&mut connection.outlet.out);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::node::engine::EngineOptions;
    use crate::topology::{Revision, ShardsConfig};

    #[test]
    fn who_does_not_understand_the_level_is_given_no_catalog() {
        let text = "version = 1\n[[node]]\nname = \"n1\"\naddr = \"h:1\"\n[[shard]]\nname = \"a\"\nnodes = [\"n1\"]\n";
        let file = ShardsConfig::parse(text, "f").unwrap();
        let mut catalog = Catalog::found(ClusterId(1), 0, &file, &BTreeMap::new());
        let mut engine = Engine::new(NodeName::new("n1"), EngineOptions::default(), 0);
        let mut connections: Connections<()> = Connections::default();
        for (cluster, theirs, is_given) in [(0, 0, true), (0, 1, true), (1, 0, false), (1, 1, true)] {
            catalog.apply(&CatalogCommand::Raise { level: Level(cluster), version: 1 });
            engine.adopt_catalog(catalog.clone().into());
            let key = connections.insert((), Dialect::Control);
            connections.get(key).unwrap().level = Level(theirs);
            let heartbeat = Heartbeat { sequence: 1, revision: Revision(0), known: 0 };
            take_heartbeat(&engine, &mut connections, key, heartbeat, Moment::default(), LogTime(0));
            let (mut out, mut kinds) = (&connections.peek(key).unwrap().outlet.out[..], Vec::new());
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
        let mut connections: Connections<()> = Connections::default();
        let proxy = dialect(&hello(PeerRole::Proxy));
        let keys: Vec<usize> = [proxy, dialect(&hello(PeerRole::Proxy)), dialect(&hello(PeerRole::Operator))]
            .map(|dialect| connections.insert((), dialect))
            .to_vec();
        let says = |trouble: Option<&str>| {
            let (name, run_id, port) = ("p".to_owned(), "77".to_owned(), 6379);
            let file_trouble = trouble.map(str::to_owned);
            let report =
                ProxyReport { name, run_id, port, file_trouble, release: Release::own(), ..ProxyReport::default() };
            serde_json::to_vec(&report).unwrap()
        };
        for key in &keys[..2] {
            take_report(&mut connections, *key, &says(Some("stale"))).unwrap();
        }
        let told: Vec<_> = connections.proxy_reports().into_iter().map(|(_, r)| r.file_trouble.clone()).collect();
        assert_eq!(told, [Some("stale".to_owned())], "two workers of one process");
        keys[..2].iter().for_each(|key| take_report(&mut connections, *key, &says(None)).unwrap());
        assert_eq!(connections.proxy_reports()[0].1.file_trouble, None);
        let malformed = Err(FrameError::Malformed("proxy report"));
        assert_eq!(take_report(&mut connections, keys[2], &says(None)), malformed);
        assert_eq!(take_report(&mut connections, keys[0], b"{"), malformed);
        assert_eq!(take_report(&mut connections, keys[0], &[b' '; ProxyReport::BYTES_MAX + 1]), malformed);
        keys.iter().for_each(|key| connections.remove(*key));
        assert_eq!(connections.proxy_reports(), []);
    }
}
