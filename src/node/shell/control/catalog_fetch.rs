//! Fetches the catalog for a node that does not get it through Raft. Only other nodes are a source, and never a proxy.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::cluster::client::operator::Target;
use crate::cluster::reload::proposal::REPLACED_NODES;
use crate::node::replica::Replica;
use crate::node::shell::runtime::dial::{self, Reached};
use crate::node::shell::runtime::{Node, SharedNode, handshake};
use crate::protocol::internal::control::PeerRole;
use crate::protocol::internal::frame::{Assembler, Heartbeat, Kind, split_frame, split_numbered};
use crate::random::Random;
use crate::topology::{Catalog, NodeName};

/// The interval between heartbeats to a member of the catalog.
const HEARTBEAT: Duration = Duration::from_millis(250);
const RETRY: Duration = Duration::from_millis(100);
/// A node that has reached no other for this long logs a warning.
const ALONE_MAX: Duration = Duration::from_secs(10);
/// Switch to another node after this many heartbeats that are unanswered, or that go to a node outside the catalog's group.
const SILENT_HEARTBEATS_MAX: u32 = 2;
/// Switch to another node after this many heartbeats without a new revision, because a member may be partitioned too.
const NOTHING_NEW_HEARTBEATS_MAX: u32 = 12;
/// The maximum size of a catalog.
const CATALOG_BYTES_MAX: usize = 64 << 20;

/// Chooses the next node to ask: a member of the catalog's group and another node in turn. The members have each revision first, but
/// they may all have been replaced. Each kind is asked in a random order, so that nodes do not all wait at the same one.
struct Sources {
    random: Random,
    /// The nodes that were asked in the current pass over their kind.
    asked: BTreeSet<NodeName>,
    was_member: bool,
}

impl Sources {
    const fn new(seed: u64) -> Self {
        Self { random: Random::new(seed), asked: BTreeSet::new(), was_member: false }
    }

    fn next(&mut self, targets: Vec<Target>, is_member: impl Fn(&Target) -> bool) -> Option<Target> {
        let (members, others): (Vec<_>, Vec<_>) = targets.into_iter().partition(is_member);
        self.was_member = others.is_empty() || !self.was_member && !members.is_empty();
        let mut candidates = if self.was_member { members } else { others };
        if candidates.iter().all(|it| self.asked.contains(&it.node)) {
            candidates.iter().for_each(|it| _ = self.asked.remove(&it.node));
        }
        candidates.retain(|it| !self.asked.contains(&it.node));
        if candidates.is_empty() {
            return None;
        }
        let target = candidates.swap_remove(self.random.below(candidates.len()));
        self.asked.insert(target.node.clone());
        Some(target)
    }
}

/// Runs for as long as the node does. The first catalog comes from a node in the local `shards.toml`.
pub async fn hear(shared: SharedNode) {
    let mut sources = Sources::new(shared.borrow().data().start().nonce);
    // When a node was last reached. `None` after the warning.
    let mut reached = Some(shared.borrow().now());
    loop {
        let Some(target) = next_source(&shared.borrow(), &mut sources) else {
            let idle_sleep = shared.borrow().idle_sleep();
            idle_sleep.pause(RETRY).await;
            reached = Some(shared.borrow().now());
            continue;
        };
        let heard = hear_from(&shared, &target).await;
        let now = shared.borrow().now();
        match heard {
            Ok(()) => reached = Some(now),
            Err(error) if reached.is_some_and(|reached| now.since(reached) > ALONE_MAX) => {
                tracing::warn!(node = %target.node, %error, "no node in the catalog or in shards.toml answers. {REPLACED_NODES}");
                reached = None;
            }
            Err(error) => tracing::debug!(node = %target.node, "cannot fetch the catalog: {error}"),
        }
        // No idle sleep here, because nothing else would wake this node.
        tokio::time::sleep(RETRY).await;
    }
}

/// `None` if this node is alone, or is itself a member that knows a leader.
fn next_source(node: &Node, sources: &mut Sources) -> Option<Target> {
    // A replica removed from the group receives nothing more, perhaps not even its removal, and then loses its leader. A failed
    // replica applies nothing.
    let hears = |r: &Replica| r.group().votes() && r.group().leader().is_some();
    let follows = |r: &Replica| r.failure().is_none() && r.machine().is_readable() && hears(r);
    if node.supervisor().catalog_replica().is_some_and(follows) {
        return None;
    }
    let mut targets = node.targets();
    targets.retain(|target| target.node != *node.name());
    let catalog = node.supervisor().catalog();
    sources.next(targets, |target| catalog.is_some_and(|it| it.catalog_shard().any_replica_on(&target.node).is_some()))
}

/// Polls one node until it falls silent, or has had no newer revision for a while. Another node may have one.
async fn hear_from(shared: &SharedNode, target: &Target) -> std::io::Result<()> {
    // Connect as an operator, so that a node that lost its disk or was replaced is admitted and can learn of it.
    let Reached { stream, rest: mut unread, .. } = dial::connect(shared, target, PeerRole::Operator).await?;
    let mut assembler = Assembler::new(CATALOG_BYTES_MAX);
    let mut out = Vec::new();
    let revision = || shared.borrow().supervisor().revision();
    let (mut silent, mut nothing_new, mut known) = (0, 0, revision());
    while silent < SILENT_HEARTBEATS_MAX && nothing_new < NOTHING_NEW_HEARTBEATS_MAX {
        out.clear();
        Heartbeat { sequence: 1, revision: revision(), known: 0 }.put(&mut out);
        handshake::write_all(&stream, &out).await?;
        silent += 1;
        nothing_new = if revision() > known { 0 } else { nothing_new + 1 };
        known = revision();
        let pause = tokio::time::sleep(HEARTBEAT);
        tokio::pin!(pause);
        loop {
            tokio::select! {
                () = &mut pause => break,
                ready = stream.readable() => ready?,
            }
            match stream.try_read_buf(&mut unread) {
                Ok(0) => return Err(std::io::ErrorKind::UnexpectedEof.into()),
                Err(e) if e.kind() == std::io::ErrorKind::WouldBlock => continue,
                other => other?,
            };
            let is_member = |catalog: &Catalog| catalog.catalog_shard().any_replica_on(&target.node).is_some();
            if shared.borrow().supervisor().catalog().is_some_and(|catalog| is_member(catalog)) {
                silent = 0;
            }
            let mut consumed = 0;
            while let Some(frame) = split_frame(&unread[consumed..]).map_err(std::io::Error::other)? {
                consumed += frame.consumed;
                let message = assembler.push(frame).map_err(std::io::Error::other)?;
                if let Some(m) = message.filter(|m| m.kind == Kind::Catalog) {
                    let (_, json) = split_numbered(m.payload).map_err(std::io::Error::other)?;
                    shared.borrow_mut().handle_catalog(json);
                }
            }
            unread.drain(..consumed);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_second_source_is_a_member_and_every_node_has_its_turn() {
        let targets = Vec::from_iter((0..23).map(|n| Target::at(NodeName::new(&format!("n{n}")), String::new())));
        let is_member = |target: &Target| targets[..3].contains(target);
        let mut sources = Sources::new(7);
        let asked = Vec::from_iter((0..40).map(|_| sources.next(targets.clone(), is_member).unwrap()));
        assert!(asked.iter().step_by(2).all(is_member));
        assert!(targets.iter().all(|target| asked.contains(target)));
        assert_eq!(sources.next(Vec::new(), is_member), None);
    }
}
