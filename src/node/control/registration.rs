//! Who acts under a node's name: a node asks the catalog for its place, and the catalog's leader sees to it that nobody
//! else has it.
//!
//! A first incarnation is simply recorded. Another one takes over only when it is the one that answers at the name's
//! address, when the old one is connected to none of the nodes, and when no shard of the node lacks a leader: what lacks one may need the
//! old directory, which may only not be mounted yet, and which never acts again once it is replaced. An operator who knows that it is lost
//! says so (`--disk-lost`), and that last condition falls. So an empty directory that is started beside a living
//! node, under its name but elsewhere, changes nothing, and one whose node is out of reach waits. What the old one may still do does no harm:
//! its replicas are voters until their groups have replaced them, and it is told that it is retired as soon as it hears the catalog.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_local;

use crate::cluster_view::operator::{Operator, Target};
use crate::node::answers::{Answers, Ticket};
use crate::node::server::{Node, SharedNode};
use crate::protocol::internal::control::{ControlReply, ControlRequest};
use crate::protocol::internal::frame::RefusalReason;
use crate::topology::{Catalog, CatalogCommand, CatalogOutcome, Incarnation, LogIndex, NodeName, ReplicaId, ShardId};

/// Replacements that may be looked into at once; who asks beyond that is told to ask again.
const LOOKED_INTO_MAX: usize = 64;
/// How long a node may take to answer.
const PATIENCE: Duration = Duration::from_secs(1);
/// How long it is looked again and again: shards whose leader was on the lost disk elect another one within a second.
const LOOKED_FOR: Duration = Duration::from_secs(2);
const LOOK_AGAIN: Duration = Duration::from_millis(200);

/// A directory that asks for the place of another.
struct Claim {
    ticket: Ticket,
    /// Where it should answer. Which directory does is the question.
    target: Target,
    old: Incarnation,
    new: Incarnation,
    /// Whether an operator says that the old one is lost.
    disk_lost: bool,
}

/// Claims that nobody has looked into yet.
#[derive(Default)]
pub struct Claims {
    waiting: Vec<Claim>,
    looked_into: usize,
}

/// Takes a node's request for its place.
pub fn take(node: &mut Node, ticket: Ticket, name: NodeName, incarnation: Incarnation, disk_lost: bool) {
    let leads = node.engine.replica(ShardId::CATALOG).is_some_and(|replica| replica.group.leads_surely());
    let catalog = node.engine.catalog().filter(|_| leads);
    let Some((target, old)) = catalog.and_then(|catalog| claimed(catalog, &name, incarnation)) else {
        return propose(node, ticket, &CatalogCommand::RegisterNode { name, incarnation });
    };
    let claims = &mut node.claims;
    if claims.waiting.len() + claims.looked_into >= LOOKED_INTO_MAX {
        return node.connections.refuse(ticket, RefusalReason::Busy, None);
    }
    claims.waiting.push(Claim { ticket, target, old, new: incarnation, disk_lost });
}

/// Where a directory has to answer that asks for the place of another, and that other: at the accepted address alone. A file may be old,
/// and lead to what was left behind where the node once was. A retired directory is refused by the catalog itself.
fn claimed(catalog: &Catalog, name: &NodeName, new: Incarnation) -> Option<(Target, Incarnation)> {
    let record = catalog.nodes.get(name)?;
    let old = record.incarnation.filter(|old| *old != new && !catalog.is_retired(new))?;
    Some((Target::at(name.clone(), record.addr.clone()), old))
}

/// Looks into what was taken.
pub fn work(node: &mut Node, shared: &SharedNode) {
    for claim in std::mem::take(&mut node.claims.waiting) {
        node.claims.looked_into += 1;
        let (operator, shared) = (node.operator(), Rc::clone(shared));
        spawn_local(async move {
            let judgement = look_into(&shared, &operator, &claim).await;
            let node = &mut *shared.borrow_mut();
            node.claims.looked_into -= 1;
            decide(node, claim, judgement);
            node.wake.notify_one();
        });
    }
}

/// Asks who answers at the name's address, then all others whether they hear the old directory and what they lead.
async fn look_into(shared: &SharedNode, operator: &Operator, claim: &Claim) -> Result<(), String> {
    let found = match operator.ask(&claim.target, &ControlRequest::Identify).await {
        Ok(ControlReply::Identity(welcome)) => Ok(welcome.incarnation),
        Ok(_) => Err("it answers another question".to_owned()),
        Err(error) => Err(error.to_string()),
    };
    claim.judge(found)?;
    let began = shared.borrow().clock.now();
    loop {
        let (catalog, others) = others(&shared.borrow(), claim)?;
        let (hears, leaders) = (ControlRequest::Hears { incarnation: claim.old }, ControlRequest::Leaders);
        let (hearing, leading) = tokio::join!(
            operator.ask_all_within(&others, &hears, PATIENCE),
            operator.ask_all_within(&others, &leaders, PATIENCE)
        );
        // A node of the first release cannot say, and one that does not answer does not either.
        let hearing = others.iter().zip(hearing).find(|(_, answer)| *answer == Ok(ControlReply::Hears(true)));
        let led = leading.into_iter().filter_map(|answer| match answer {
            Ok(ControlReply::Leaders(report)) => Some(report.leading.into_iter().map(|leader| leader.shard)),
            _ => None,
        });
        let led: BTreeSet<ShardId> = led.flatten().collect();
        let looked_for = shared.borrow().clock.now().since(began);
        match claim.weigh(&catalog, hearing.map(|(target, _)| &target.node), &led) {
            Err(_) if looked_for < LOOKED_FOR => tokio::time::sleep(LOOK_AGAIN).await,
            judgement => return judgement,
        }
    }
}

/// The catalog, and all of its nodes but the one that is asked for.
fn others(node: &Node, claim: &Claim) -> Result<(Arc<Catalog>, Vec<Target>), String> {
    let catalog = node.engine.catalog().cloned().ok_or("the catalog is not known")?;
    let is_other = |target: &Target| target.node != claim.target.node && catalog.nodes.contains_key(&target.node);
    let others = node.targets().into_iter().filter(is_other).collect();
    Ok((catalog, others))
}

fn decide(node: &mut Node, claim: Claim, judgement: Result<(), String>) {
    let name = claim.target.node.clone();
    match judgement {
        Ok(()) => {
            tracing::warn!(
                node = %name, old = %claim.old, new = %claim.new,
                "the node came back with another data directory: its replicas are made anew"
            );
            let Claim { ticket, old, new, .. } = claim;
            propose(node, ticket, &CatalogCommand::ReplaceNode { name, old, new });
        }
        Err(reason) => {
            tracing::debug!(node = %name, "another data directory is not taken for the node's: {reason}");
            let version = node.engine.catalog().map_or(0, |catalog| catalog.version);
            let reply = ControlReply::Decided(CatalogOutcome::Refused { version, reason });
            let json = serde_json::to_vec(&reply).expect("an answer is plain data");
            node.connections.reply(claim.ticket, LogIndex(0), &json);
        }
    }
}

impl Claim {
    /// Whether the new directory may take the place of the old one, by who answers at the name's address.
    fn judge(&self, found: Result<Incarnation, String>) -> Result<(), String> {
        let Self { target: Target { node: name, addr, .. }, old, new, .. } = self;
        match found {
            Ok(found) if found == *new => Ok(()),
            Ok(found) if found == *old => Err(format!(
                "node `{name}` lives: {addr} is answered by incarnation {old}, and {new} asks for its place"
            )),
            Ok(found) => {
                Err(format!("node `{name}`: {addr} is answered by incarnation {found}, and {new} asks for its place"))
            }
            Err(error) => Err(format!("nobody knows whether incarnation {old} is gone: {error}")),
        }
    }

    /// Whether it may, by which node hears the old one and which shards have a leader.
    fn weigh(&self, catalog: &Catalog, hearing: Option<&NodeName>, led: &BTreeSet<ShardId>) -> Result<(), String> {
        let Self { target: Target { node: name, addr, .. }, old, .. } = self;
        if catalog.addr(name) != Some(addr) {
            return Err(format!("node `{name}` was moved from {addr} in the meantime"));
        }
        if let Some(hearing) = hearing {
            return Err(format!("node `{name}` lives: incarnation {old} is connected to node `{hearing}`"));
        }
        let is_led = |shard: ShardId| shard == ShardId::CATALOG || led.contains(&shard);
        match catalog.replicas_on(name).find(|(shard, _)| !is_led(shard.id)) {
            Some((shard, _)) if !self.disk_lost => Err(format!(
                "shard `{}` has no leader, and may need what incarnation {old} of node `{name}` has: start the node with that data \
                 directory; if it is lost, with `--disk-lost`",
                shard.name
            )),
            _ => Ok(()),
        }
    }
}

/// Gives a command to the catalog's group.
pub fn propose(node: &mut Node, ticket: Ticket, command: &CatalogCommand) {
    propose_all(node, &[ticket], std::slice::from_ref(command));
}

/// Gives commands to the catalog's group, at least one, for all who want them.
pub fn propose_all(node: &mut Node, tickets: &[Ticket], commands: &[CatalogCommand]) {
    let (now, wall) = (node.clock.now(), node.clock.wall());
    match node.engine.replica(ShardId::CATALOG) {
        Some(_) => node.engine.catalog_commands(commands, tickets, now, wall, &mut node.connections),
        None => {
            let member = first_member(node);
            tickets.iter().for_each(|ticket| node.connections.refuse(*ticket, RefusalReason::NoReplica, member));
        }
    }
}

/// Whom to ask where this node is no member of the catalog's group: the leader is one of the members, and the first one knows more.
pub fn first_member(node: &Node) -> Option<ReplicaId> {
    node.engine.catalog().and_then(|catalog| catalog.catalog_shard().replicas.first().map(|replica| replica.id))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::topology::{ClusterId, ShardsConfig};

    fn claim(disk_lost: bool) -> Claim {
        let ticket = Ticket {
            connection: 0,
            connection_generation: 0,
            id: 0,
            client: 0,
            generation: 0,
            shard: ShardId::CATALOG,
        };
        let target = Target::at(NodeName::new("n1"), "h1:1".to_owned());
        Claim { ticket, target, old: Incarnation(1), new: Incarnation(2), disk_lost }
    }

    #[test]
    fn a_place_is_given_to_whoever_answers_at_its_address() {
        let claim = claim(false);
        assert_eq!(claim.judge(Ok(claim.new)), Ok(()));
        let reason = |found| claim.judge(found).unwrap_err();
        assert!(reason(Ok(claim.old)).starts_with("node `n1` lives: h1:1 is answered by incarnation 0000"));
        assert!(reason(Ok(Incarnation(3))).contains("is answered by incarnation 00000000000000000000000000000003"));
        // It may hang, or be cut off from the leader alone.
        assert!(reason(Err("node `n1` at h1:1: no answer within 5 s".to_owned())).contains("nobody knows whether"));
    }

    #[test]
    fn a_place_is_asked_for_at_the_accepted_address_alone() {
        let text = "version = 1\n[[node]]\nname = \"n1\"\naddr = \"h1:1\"\n[[shard]]\nname = \"a\"\nnodes = [\"n1\"]\n";
        let (n1, file) = (NodeName::new("n1"), ShardsConfig::parse(text, "f").unwrap());
        let mut catalog = Catalog::found(ClusterId(1), 0, &file, &BTreeMap::new());
        assert_eq!(claimed(&catalog, &n1, Incarnation(1)), None, "nobody has it");
        catalog.apply(&CatalogCommand::RegisterNode { name: n1.clone(), incarnation: Incarnation(1) });
        assert_eq!(claimed(&catalog, &n1, Incarnation(1)), None, "its own");
        let expected = (Target::at(n1.clone(), "h1:1".to_owned()), Incarnation(1));
        assert_eq!(claimed(&catalog, &n1, Incarnation(2)), Some(expected));
        catalog.apply(&CatalogCommand::ReplaceNode { name: n1.clone(), old: Incarnation(1), new: Incarnation(2) });
        assert_eq!(claimed(&catalog, &n1, Incarnation(1)), None, "it is retired");
    }

    #[test]
    fn a_place_is_not_given_while_the_old_directory_lives_or_may_be_needed() {
        let text = "version = 1\n[[node]]\nname = \"n1\"\naddr = \"h1:1\"\n[[node]]\nname = \"n2\"\naddr = \"h2:1\"\n\
                    [[shard]]\nname = \"a\"\nnodes = [\"n1\", \"n2\"]\n[[shard]]\nname = \"b\"\nnodes = [\"n2\"]\n";
        let file = ShardsConfig::parse(text, "f").unwrap();
        let catalog = Catalog::found(ClusterId(1), 0, &file, &BTreeMap::new());
        let (n2, a) = (NodeName::new("n2"), BTreeSet::from([ShardId(1)]));
        for (disk_lost, hearing, led, expected) in [
            (false, None, &a, None),
            (false, None, &BTreeSet::new(), Some("shard `a` has no leader")),
            (true, None, &BTreeSet::new(), None),
            (false, Some(&n2), &a, Some("is connected to node `n2`")),
            (true, Some(&n2), &a, Some("is connected to node `n2`")),
        ] {
            let judgement = claim(disk_lost).weigh(&catalog, hearing, led);
            let is_as_expected = match (&judgement, expected) {
                (Ok(()), None) => true,
                (Err(reason), Some(words)) => reason.contains(words),
                _ => false,
            };
            assert!(is_as_expected, "{judgement:?}, not {expected:?}");
        }
        let moved =
            ShardsConfig::parse(&text.replace("h1:1", "h3:1").replace("version = 1", "version = 2"), "f").unwrap();
        let reason = claim(true).weigh(&catalog.after(&moved).unwrap(), None, &a).unwrap_err();
        assert!(reason.contains("was moved from h1:1"), "{reason}");
    }
}
