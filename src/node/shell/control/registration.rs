//! Node registration: a node asks the catalog to record its incarnation, and the catalog's leader ensures that only one data directory
//! acts under each name.
//!
//! The first incarnation is simply recorded. Another one replaces it only if it responds at the node's address, no node is connected to
//! the old one, and every shard of the node has a leader. A leaderless shard may need the old directory, which may merely be unmounted,
//! and which can never act again once it is replaced. An operator who knows that it is lost waives this last condition with `--disk-lost`.
//!
//! So an empty directory started elsewhere under the name of a live node changes nothing, and one whose node is unreachable waits. The
//! old directory can do no harm: its replicas are voters until their groups replace them, and the catalog tells it that it is retired.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::client::operator::{Operator, Target};
use crate::net::spawn_local;
use crate::node::answers::Ticket;
use crate::node::shell::runtime::{Node, SharedNode};
use crate::protocol::internal::control::{ControlReply, ControlRequest};
use crate::protocol::internal::frame::RefusalReason;
use crate::topology::{Catalog, CatalogCommand, CatalogOutcome, Incarnation, NodeName, ReplicaId, ShardId};

/// Maximum number of replacements checked concurrently. Further requests are told to retry.
const CLAIMS_MAX: usize = 64;
/// How long a node may take to answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the checks are retried. Shards whose leader was on the lost disk elect a new one within a second.
const LOOKED_FOR: Duration = Duration::from_secs(2);
const LOOK_AGAIN: Duration = Duration::from_millis(200);

/// A new data directory's request to replace an old one.
struct Claim {
    ticket: Ticket,
    /// The node's address, at which the new incarnation must respond.
    target: Target,
    old: Incarnation,
    new: Incarnation,
    /// Whether an operator has declared the old directory lost.
    disk_lost: bool,
}

/// The claims that are being checked.
#[derive(Default)]
pub struct Claims {
    count: Rc<Cell<usize>>,
}

impl Claims {
    /// Handles a node's registration request.
    pub fn handle(
        &self,
        node: &mut Node,
        shared: &SharedNode,
        ticket: Ticket,
        name: NodeName,
        incarnation: Incarnation,
        disk_lost: bool,
    ) {
        let leads = node.supervisor().catalog_replica().is_some_and(|replica| replica.group().leads_surely());
        let catalog = node.supervisor().catalog().filter(|_| leads);
        let Some((target, old)) = catalog.and_then(|catalog| claimed(catalog, &name, incarnation)) else {
            return propose(node, ticket, &CatalogCommand::RegisterNode { name, incarnation });
        };
        if self.count.get() >= CLAIMS_MAX {
            return super::refuse(node, ticket, RefusalReason::Busy, None);
        }
        self.count.update(|count| count + 1);
        let claim = Claim { ticket, target, old, new: incarnation, disk_lost };
        let (operator, shared, count) = (node.operator(), Rc::clone(shared), Rc::clone(&self.count));
        spawn_local(async move {
            let judgement = check(&shared, &operator, &claim).await;
            count.update(|count| count - 1);
            let node = &mut *shared.borrow_mut();
            decide(node, claim, judgement);
            node.wake();
        });
    }
}

/// For a replacement: the address to probe and the old incarnation. Only the accepted address counts, because an outdated file may point
/// to something left behind at the node's former address. The catalog itself rejects a retired directory.
fn claimed(catalog: &Catalog, name: &NodeName, new: Incarnation) -> Option<(Target, Incarnation)> {
    let record = catalog.nodes.get(name)?;
    let old = record.incarnation.filter(|old| *old != new && !catalog.is_retired(new))?;
    Some((Target::at(name.clone(), record.addr.clone()), old))
}

/// Identifies the process at the node's address, then asks all other nodes whether the old incarnation is connected, and what they lead.
async fn check(shared: &SharedNode, operator: &Operator, claim: &Claim) -> Result<(), String> {
    let found = match operator.ask(&claim.target, &ControlRequest::Identify).await {
        Ok(ControlReply::Identity(welcome)) => Ok(welcome.incarnation),
        Ok(_) => Err("it answers another question".to_owned()),
        Err(error) => Err(error.to_string()),
    };
    claim.check_identity(found)?;
    let began = shared.borrow().now();
    loop {
        let (catalog, others) = others(&shared.borrow(), claim)?;
        let (hears, leaders) = (ControlRequest::Hears { incarnation: claim.old }, ControlRequest::Leaders);
        let (hearing, leading) = tokio::join!(
            operator.ask_all_within(&others, &hears, RESPONSE_TIMEOUT),
            operator.ask_all_within(&others, &leaders, RESPONSE_TIMEOUT)
        );
        let hearing = others.iter().zip(hearing).find(|(_, answer)| *answer == Ok(ControlReply::Hears(true)));
        let led = leading.into_iter().filter_map(|answer| match answer {
            Ok(ControlReply::Leaders(report)) => Some(report.leading.into_iter().map(|leader| leader.shard)),
            _ => None,
        });
        let led: BTreeSet<ShardId> = led.flatten().collect();
        let looked_for = shared.borrow().now().since(began);
        match claim.check_peers(&catalog, hearing.map(|(target, _)| &target.node), &led) {
            Err(_) if looked_for < LOOKED_FOR => tokio::time::sleep(LOOK_AGAIN).await,
            judgement => return judgement,
        }
    }
}

/// The catalog, and all its nodes except the claimed one.
fn others(node: &Node, claim: &Claim) -> Result<(Arc<Catalog>, Vec<Target>), String> {
    let catalog = node.supervisor().catalog().cloned().ok_or("the catalog is not known")?;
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
                "the node came back with a different data directory: rebuilding its replicas"
            );
            let Claim { ticket, old, new, .. } = claim;
            propose(node, ticket, &CatalogCommand::ReplaceNode { name, old, new });
        }
        Err(reason) => {
            tracing::debug!(node = %name, "replacement data directory refused: {reason}");
            let version = node.supervisor().catalog().map_or(0, |catalog| catalog.version);
            let reply = ControlReply::Decided(CatalogOutcome::Refused { version, reason });
            super::answer(node, claim.ticket, &reply);
        }
    }
}

impl Claim {
    /// Checks that the new incarnation is the one that responds at the node's address.
    fn check_identity(&self, found: Result<Incarnation, String>) -> Result<(), String> {
        let Self { target: Target { node: name, addr, .. }, old, new, .. } = self;
        match found {
            Ok(found) if found == *new => Ok(()),
            Ok(found) if found == *old => Err(format!(
                "node `{name}` is alive: incarnation {old} answers at {addr}, and {new} asks to replace it"
            )),
            Ok(found) => {
                Err(format!("node `{name}`: incarnation {found} answers at {addr}, and {new} asks to replace it"))
            }
            Err(error) => Err(format!("cannot determine whether incarnation {old} is gone: {error}")),
        }
    }

    /// Checks that no node is connected to the old incarnation, and that the node's shards have leaders.
    fn check_peers(
        &self,
        catalog: &Catalog,
        hearing: Option<&NodeName>,
        led: &BTreeSet<ShardId>,
    ) -> Result<(), String> {
        let Self { target: Target { node: name, addr, .. }, old, .. } = self;
        if catalog.addr(name) != Some(addr) {
            return Err(format!("node `{name}` was moved from {addr} in the meantime"));
        }
        if let Some(hearing) = hearing {
            return Err(format!("node `{name}` is alive: incarnation {old} is connected to node `{hearing}`"));
        }
        let is_led = |shard: ShardId| shard == ShardId::CATALOG || led.contains(&shard);
        match catalog.replicas_on(name).find(|(shard, _)| !is_led(shard.id)) {
            Some((shard, _)) if !self.disk_lost => Err(format!(
                "shard `{}` has no leader, and may need the data of incarnation {old} of node `{name}`: start the node with that data \
                 directory; if it is lost, with `--disk-lost`",
                shard.name
            )),
            _ => Ok(()),
        }
    }
}

/// Proposes a command to the catalog's group.
pub fn propose(node: &mut Node, ticket: Ticket, command: &CatalogCommand) {
    propose_all(node, &[ticket], std::slice::from_ref(command));
}

/// Proposes one or more commands to the catalog's group, on behalf of all these tickets.
pub fn propose_all(node: &mut Node, tickets: &[Ticket], commands: &[CatalogCommand]) {
    if node.supervisor().catalog_replica().is_none() {
        let member = first_member(node);
        return tickets.iter().for_each(|ticket| super::refuse(node, *ticket, RefusalReason::NoReplica, member));
    }
    let it = super::catalog_scope(node);
    it.engine.catalog_commands(commands, tickets, it.now, it.wall, it.answers);
}

/// The redirect target if this node is not in the catalog's group: the first member, which knows more about the leader.
pub fn first_member(node: &Node) -> Option<ReplicaId> {
    node.supervisor().catalog().and_then(|catalog| catalog.catalog_shard().replicas.first().map(|replica| replica.id))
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
        assert_eq!(claim.check_identity(Ok(claim.new)), Ok(()));
        let reason = |found| claim.check_identity(found).unwrap_err();
        assert!(
            reason(Ok(claim.old))
                .starts_with(&format!("node `n1` is alive: incarnation {} answers at h1:1", claim.old))
        );
        assert!(reason(Ok(Incarnation(3))).contains("incarnation 00000000000000000000000000000003 answers at h1:1"));
        // It may hang, or be cut off from the leader alone.
        assert!(reason(Err("node `n1` at h1:1: no answer within 5 s".to_owned())).contains("cannot determine whether"));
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
            let judgement = claim(disk_lost).check_peers(&catalog, hearing, led);
            let is_as_expected = match (&judgement, expected) {
                (Ok(()), None) => true,
                (Err(reason), Some(words)) => reason.contains(words),
                _ => false,
            };
            assert!(is_as_expected, "{judgement:?}, not {expected:?}");
        }
        let moved =
            ShardsConfig::parse(&text.replace("h1:1", "h3:1").replace("version = 1", "version = 2"), "f").unwrap();
        let reason = claim(true).check_peers(&catalog.after(&moved).unwrap(), None, &a).unwrap_err();
        assert!(reason.contains("was moved from h1:1"), "{reason}");
    }
}
