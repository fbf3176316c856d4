//! Determines which nodes a `shards.toml` change needs, and what blocks it given their responses. No I/O.
//!
//! No replica is assigned to an unresponsive node, and no membership change may leave the current or the future members without a majority.
//! A node whose address changes must respond at the new address, or nowhere. If it still runs at the old one, a wrong address, or one
//! where another process has its name, would make it unreachable. A node that is down restarts at the address in the file.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::client::operator::OperatorError;
use crate::protocol::internal::control::{ControlReply, Hindrance, Welcome};
use crate::topology::compact::CollectMap;
use crate::topology::config::{AccessConfig, CATALOG_NAME};
use crate::topology::placement::FirstMembers;
use crate::topology::{Catalog, Database, NodeName, ReplicaRecord, ShardName};

/// The parts of a change that depend on live nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Needs {
    /// The nodes and addresses to probe. A node whose address changes is probed at both.
    pub asked: BTreeSet<(NodeName, String)>,
    /// The databases that have to be empty.
    pub hidden: Vec<Database>,
    /// The setting with which the change would end search.
    pub ends_search: Option<&'static str>,
    /// The current and new `[access]`, if the new one is stricter. All processes must be ready for it.
    pub access: Option<(AccessConfig, AccessConfig)>,
    /// Whether the change moves data or changes the memory limit, so that its feasibility must be checked.
    pub checks_data: bool,
    /// The nodes that were chosen for new automatic shards.
    pub first_members: FirstMembers,
    changes: Vec<Change>,
    moves: Vec<Move>,
}

/// The membership change of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Change {
    shard: ShardName,
    /// The nodes of its current replicas. Empty for a new shard.
    present: Vec<NodeName>,
    /// The nodes of its future replicas. Empty for a closing shard.
    wanted: Vec<NodeName>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Move {
    node: NodeName,
    from: String,
    to: String,
}

/// The result of probing a node's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// The expected node.
    Here,
    /// The node's name, but with an unknown incarnation. It may replace the known one once that is gone.
    Another,
    /// An unusable responder, with the reason.
    Other(String),
    /// No response, with the reason.
    Nobody(String),
}

/// Probe results, by node and address.
pub type FoundNodes = BTreeMap<(NodeName, String), Found>;

impl Found {
    /// Classifies the result of a probe.
    pub fn of(catalog: Option<&Catalog>, answer: Result<ControlReply, OperatorError>) -> Self {
        match answer {
            Ok(ControlReply::Identity(welcome)) => catalog.map_or(Self::Here, |catalog| Self::by(catalog, &welcome)),
            Ok(_) => Self::Other("it answers another question".to_owned()),
            Err(error @ OperatorError::Refused { .. }) => Self::Other(error.reason().to_owned()),
            Err(error) => Self::Nobody(error.reason().to_owned()),
        }
    }

    /// Classifies a responder that has the node's name.
    fn by(catalog: &Catalog, welcome: &Welcome) -> Self {
        let known = catalog.nodes.get(&welcome.node).and_then(|record| record.incarnation);
        if catalog.is_retired(welcome.incarnation) {
            Self::Other("its data directory was retired and cannot be used again: empty it".to_owned())
        } else if let Err(reason) = welcome.release.check(catalog.level) {
            Self::Other(reason)
        } else if known.is_some_and(|known| known != welcome.incarnation) {
            Self::Another
        } else {
            Self::Here
        }
    }
}

impl Needs {
    /// The needs of the change from one catalog to the other.
    pub fn of(before: &Catalog, after: &Catalog) -> Self {
        let moves = after.nodes.iter().filter_map(|(node, record)| {
            let from = before.addr(node).filter(|from| *from != record.addr)?;
            Some(Move { node: node.clone(), from: from.to_owned(), to: record.addr.clone() })
        });
        let (changes, moves) = (changes(before, after), moves.collect::<Vec<_>>());
        let members = changes.iter().flat_map(|change| change.present.iter().chain(&change.wanted));
        let addr = |node: &NodeName| after.addr(node).or_else(|| before.addr(node)).map(str::to_owned);
        let members = members.filter_map(|node| Some((node.clone(), addr(node)?)));
        let moved = moves.iter().flat_map(|m| [(m.node.clone(), m.from.clone()), (m.node.clone(), m.to.clone())]);
        let asked = members.chain(moved).collect();
        let access = Some((before.access, after.access))
            .filter(|(now, wanted)| wanted.clients > now.clients || wanted.links > now.links);
        Self {
            asked,
            access,
            hidden: super::databases::hidden(before, after),
            ends_search: super::indexes::ending_setting(before, after),
            changes,
            moves,
            ..Self::default()
        }
    }

    /// Stops waiting for new nodes that the catalog takes by default when the cluster reaches three. A node can start only once it is in the
    /// file, so the edit that adds it cannot depend on it. Its replica is a learner until it has caught up, and no member leaves.
    pub fn let_catalog_grow(&mut self, before: &Catalog, after: &Catalog) {
        let has_run = |node: &NodeName| before.nodes.get(node).is_some_and(|record| record.incarnation.is_some());
        for Change { present, wanted, .. } in
            self.changes.iter_mut().filter(|it| it.shard == after.catalog_shard().name)
        {
            if present.iter().all(|node| wanted.contains(node)) {
                wanted.retain(|node| present.contains(node) || has_run(node));
            }
        }
    }

    /// Whether the change depends on no node.
    pub const fn is_empty(&self) -> bool {
        !self.checks_data
            && self.changes.is_empty()
            && self.moves.is_empty()
            && self.hidden.is_empty()
            && self.ends_search.is_none()
            && self.access.is_none()
    }

    /// Everything that blocks the change.
    pub fn hindrances(&self, answers: &FoundNodes) -> Vec<Hindrance> {
        let silent = self.silent(answers);
        let moves = self.moves.iter().filter_map(|m| m.hindrance(answers));
        moves.chain(self.changes.iter().filter_map(|change| change.hindrance(&silent))).collect()
    }

    /// The unavailable nodes, with reasons. For a node whose address changes, the reason is that of its new address.
    pub fn silent(&self, answers: &FoundNodes) -> BTreeMap<NodeName, String> {
        let answers_for = |found: &Found| matches!(found, Found::Here | Found::Another);
        let is_here = |node: &NodeName| answers.iter().any(|((name, _), found)| name == node && answers_for(found));
        let is_old = |node: &NodeName, addr: &String| self.moves.iter().any(|m| m.node == *node && m.from == *addr);
        let absent = answers.iter().filter(|((node, addr), _)| !is_here(node) && !is_old(node, addr));
        let reason = |((node, _), found): (&(NodeName, String), &Found)| match found {
            Found::Other(reason) | Found::Nobody(reason) => Some((node.clone(), reason.clone())),
            Found::Here | Found::Another => None,
        };
        absent.filter_map(reason).collect_map()
    }
}

impl Move {
    fn hindrance(&self, answers: &FoundNodes) -> Option<Hindrance> {
        let Self { node, from, to } = self;
        let at = |addr: &String| answers.get(&(node.clone(), addr.clone()));
        let reason = match (at(to)?, at(from)) {
            (Found::Other(reason), _) => {
                format!("node `{node}` is configured at {to}, where another process answers: {reason}")
            }
            (Found::Nobody(reason), Some(Found::Here)) => format!(
                "node `{node}` is configured at {to} and does not answer there ({reason}), but at {from}: restart \
                 it with the new file, \
                 or fix the address"
            ),
            (Found::Another, Some(Found::Here)) => format!(
                "node `{node}` is configured at {to}, where another data directory answers under its name, and is \
                 still running at {from}: \
                 stop the obsolete one, or fix the address"
            ),
            _ => return None,
        };
        Some(Hindrance { shard: ShardName::new(CATALOG_NAME), node: Some(node.clone()), reason })
    }
}

/// The shards whose members change from one catalog to the other.
fn changes(before: &Catalog, after: &Catalog) -> Vec<Change> {
    let nodes = |replicas: &[ReplicaRecord]| replicas.iter().map(|replica| replica.node.clone()).collect();
    let mut changes = Vec::new();
    for shard in &after.shards {
        let change = |present, wanted| Change { shard: shard.name.clone(), present, wanted };
        match before.shard(shard.id) {
            None => changes.push(change(Vec::new(), nodes(&shard.replicas))),
            // A closing shard must be able to give away its slots.
            Some(known) if shard.closing && !known.closing && before.slot_count(shard.id) > 0 => {
                changes.push(change(nodes(&known.replicas), Vec::new()));
            }
            Some(known) => {
                let wanted: BTreeSet<_> = shard.replicas.iter().map(|replica| replica.id).collect();
                if known.replicas.iter().map(|replica| replica.id).collect::<BTreeSet<_>>() != wanted {
                    changes.push(change(nodes(&known.replicas), nodes(&shard.replicas)));
                }
            }
        }
    }
    changes
}

impl Change {
    /// Why the change is blocked, given the unavailable nodes.
    fn hindrance(&self, silent: &BTreeMap<NodeName, String>) -> Option<Hindrance> {
        self.reason(silent).map(|reason| Hindrance { shard: self.shard.clone(), node: None, reason })
    }

    fn reason(&self, silent: &BTreeMap<NodeName, String>) -> Option<String> {
        let Self { present, wanted, .. } = self;
        if let Some(minority) = minority(present, silent) {
            let what = if wanted.is_empty() { "it cannot move its slots" } else { "its members cannot change" };
            return Some(format!("of its current nodes {minority}: {what} until one more is back"));
        }
        let added = wanted.iter().filter(|node| !present.contains(node));
        if let Some((node, problem)) = added.filter_map(|node| Some((node, silent.get(node)?))).next() {
            return Some(format!("a replica would be created on node `{node}`, which cannot take it: {problem}"));
        }
        let minority = minority(wanted, silent)?;
        Some(format!("of its new nodes {minority}: it would have no leader"))
    }
}

/// Describes which of these nodes respond, if they are not a majority.
fn minority(nodes: &[NodeName], silent: &BTreeMap<NodeName, String>) -> Option<String> {
    let (dead, alive): (Vec<&NodeName>, Vec<&NodeName>) = nodes.iter().partition(|node| silent.contains_key(*node));
    if nodes.is_empty() || alive.len() * 2 > nodes.len() {
        return None;
    }
    let list = |nodes: &[&NodeName]| nodes.iter().map(|node| format!("`{node}`")).collect::<Vec<_>>().join(", ");
    let answers = match alive.as_slice() {
        [] => "none answers".to_owned(),
        [one] => format!("only `{one}` answers"),
        some => format!("only {} answer", list(some)),
    };
    let reasons: Vec<String> = dead.iter().map(|node| format!("`{node}`: {}", silent[*node])).collect();
    Some(format!(
        "({}) {answers}, which is not a majority ({})",
        list(&nodes.iter().collect::<Vec<_>>()),
        reasons.join("; ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::{CatalogCommand, ClusterId, Incarnation, Level, Release, ShardsConfig};

    fn file(version: u64, shards: &[(&str, &[u32])]) -> String {
        let mut text = format!("version = {version}\n");
        for number in 1..=5 {
            text += &format!("[[node]]\nname = \"n{number}\"\naddr = \"h{number}:1\"\n");
        }
        for (name, nodes) in shards {
            let nodes: Vec<_> = nodes.iter().map(|number| format!("\"n{number}\"")).collect();
            text += &format!("[[shard]]\nname = \"{name}\"\nnodes = [{}]\n", nodes.join(", "));
        }
        text
    }

    /// Why an edit of a cluster of shards a (on n1, n2, n3) and b (on n1) waits while these nodes are dead.
    fn hindrances(shards: &[(&str, &[u32])], dead: &[u32]) -> Vec<String> {
        let config = |version, shards| ShardsConfig::parse(&file(version, shards), "f").unwrap();
        let before = Catalog::found(ClusterId(1), 0, &config(1, &[("a", &[1, 2, 3]), ("b", &[1])]), &BTreeMap::new());
        let after = before.after(&config(2, shards)).unwrap();
        let needs = Needs::of(&before, &after);
        let is_dead = |node: &NodeName| dead.iter().any(|number| node.as_str() == format!("n{number}"));
        let found = |node| if is_dead(node) { Found::Nobody("gone".to_owned()) } else { Found::Here };
        let answers = needs.asked.iter().map(|asked| (asked.clone(), found(&asked.0))).collect();
        needs.hindrances(&answers).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_change_waits_for_the_nodes_that_it_needs_and_for_no_others() {
        let b: (&str, &[u32]) = ("b", &[1]);
        for (shards, dead, expected) in [
            (&[("a", &[1, 2, 3][..]), b][..], &[1, 2, 3, 4, 5][..], None),
            (&[("a", &[1, 2, 4]), b], &[3, 5], None),
            (&[("a", &[1, 2]), b], &[3], None),
            (
                &[("a", &[1, 3]), b],
                &[3],
                Some(
                    "shard `a`: of its new nodes (`n1`, `n3`) only `n1` answers, which is not a majority (`n3`: \
                     gone): it would have no leader",
                ),
            ),
            (
                &[("a", &[1]), b],
                &[2, 3],
                Some(
                    "shard `a`: of its current nodes (`n1`, `n2`, `n3`) only `n1` answers, which is not a majority \
                     (`n2`: gone; `n3`: gone): its members cannot change until one more is back",
                ),
            ),
            (
                &[("a", &[1, 2, 4]), b],
                &[4],
                Some("shard `a`: a replica would be created on node `n4`, which cannot take it: gone"),
            ),
            (
                &[("a", &[1, 2, 3, 4, 5]), b],
                &[5],
                Some("shard `a`: a replica would be created on node `n5`, which cannot take it: gone"),
            ),
            (
                &[("a", &[1, 2, 3]), b, ("c", &[4])],
                &[4],
                Some("shard `c`: a replica would be created on node `n4`, which cannot take it: gone"),
            ),
            (
                &[("b", &[1])],
                &[1, 2],
                Some(
                    "shard `a`: of its current nodes (`n1`, `n2`, `n3`) only `n3` answers, which is not a majority \
                     (`n1`: gone; `n2`: gone): it cannot move its slots until one more is back",
                ),
            ),
            (&[("a", &[1, 2, 3])], &[2, 3, 4], None),
        ] {
            let hindrances = hindrances(shards, dead);
            assert_eq!(hindrances.first().map(String::as_str), expected, "{shards:?} with {dead:?} dead");
        }
    }

    #[test]
    fn all_that_wait_are_named_and_no_others() {
        let waiting = hindrances(&[("a", &[1, 2, 4]), ("b", &[1, 5]), ("c", &[4]), ("d", &[2])], &[4]);
        let shards: Vec<_> =
            waiting.iter().filter_map(|reason| reason.split(": a replica would be created").next()).collect();
        assert_eq!(shards, ["shard `a`", "shard `c`"]);
    }

    #[test]
    fn who_answers_counts_by_its_directory_and_its_release() {
        let (n1, known, given_up) = (NodeName::new("n1"), Incarnation(2), Incarnation(1));
        let file = ShardsConfig::parse(&file(1, &[("a", &[1])]), "f").unwrap();
        let mut catalog = Catalog::found(ClusterId(1), 0, &file, &BTreeMap::from([(n1.clone(), given_up)]));
        catalog.apply(&CatalogCommand::ReplaceNode { name: n1, old: given_up, new: known });
        let found = |catalog: &Catalog, node: &str, incarnation, release| {
            let (cluster, node) = (Some(catalog.cluster), NodeName::new(node));
            let welcome = Welcome { cluster, node, incarnation, keeps_leases: false, start: None, release };
            Found::of(Some(catalog), Ok(ControlReply::Identity(welcome)))
        };
        assert_eq!(found(&catalog, "n1", Incarnation(3), Release::own()), Found::Another);
        assert_eq!(found(&catalog, "n5", Incarnation(3), Release::own()), Found::Here, "it is new");
        assert!(matches!(found(&catalog, "n1", given_up, Release::own()), Found::Other(_)));
        let previous = Release { level: Level::OLDEST, version: "0.9.0".to_owned() };
        catalog.apply(&CatalogCommand::Raise { level: Level::OLDEST, version: 1 });
        assert_eq!(found(&catalog, "n1", known, previous.clone()), Found::Here);
        catalog.apply(&CatalogCommand::Raise { level: Level::NEWEST, version: 1 });
        assert_eq!(found(&catalog, "n1", known, Release::own()), Found::Here);
        let Found::Other(reason) = found(&catalog, "n5", Incarnation(3), previous) else { panic!() };
        assert!(reason.contains("release 0.9.0 understands 8"), "{reason}");
    }

    #[test]
    fn a_node_that_moves_answers_at_its_new_address_or_nowhere() {
        let config = |version, addr: &str| {
            let text = file(version, &[("a", &[1, 2, 3])]).replace("h2:1", addr);
            ShardsConfig::parse(&text, "f").unwrap()
        };
        let before = Catalog::found(ClusterId(1), 0, &config(1, "h2:1"), &BTreeMap::new());
        let needs = Needs::of(&before, &before.after(&config(2, "h2:2")).unwrap());
        let at = |addr: &str| (NodeName::new("n2"), addr.to_owned());
        assert_eq!(needs.asked, BTreeSet::from([at("h2:1"), at("h2:2")]));
        let (nobody, other) = (Found::Nobody("gone".to_owned()), Found::Other("node `n3` listens there".to_owned()));
        for (old, new, expected) in [
            (&nobody, &Found::Here, None),
            (&Found::Here, &Found::Here, None),
            (&nobody, &nobody, None),
            (&other, &nobody, None),
            (
                &Found::Here,
                &nobody,
                Some(
                    "node `n2` is configured at h2:2 and does not answer there (gone), but at h2:1: restart it \
                     with the new file, or fix the address",
                ),
            ),
            (
                &nobody,
                &other,
                Some("node `n2` is configured at h2:2, where another process answers: node `n3` listens there"),
            ),
            // A new disk in a new place, and a stranger at the old one.
            (&nobody, &Found::Another, None),
            (&Found::Another, &Found::Here, None),
            (
                &Found::Here,
                &Found::Another,
                Some(
                    "node `n2` is configured at h2:2, where another data directory answers under its name, and is \
                     still running at h2:1: stop the obsolete one, or fix the address",
                ),
            ),
        ] {
            let answers = BTreeMap::from([(at("h2:1"), old.clone()), (at("h2:2"), new.clone())]);
            let hindrances = needs.hindrances(&answers);
            assert_eq!(hindrances.first().map(ToString::to_string).as_deref(), expected, "{old:?}, {new:?}");
        }
    }

    #[test]
    fn a_node_that_moves_and_is_needed_counts_where_it_is() {
        let config = |version, addr: &str, nodes| {
            ShardsConfig::parse(&file(version, &[("a", nodes)]).replace("h4:1", addr), "f").unwrap()
        };
        let before = Catalog::found(ClusterId(1), 0, &config(1, "h4:1", &[1, 2, 3]), &BTreeMap::new());
        let needs = Needs::of(&before, &before.after(&config(2, "h4:2", &[1, 2, 3, 4])).unwrap());
        let hindrances = |new: Found| {
            let is_new = |(_, addr): &(NodeName, String)| addr == "h4:2";
            let is_old = |(_, addr): &(NodeName, String)| addr == "h4:1";
            let found = |asked: &(NodeName, String)| match asked {
                asked if is_new(asked) => new.clone(),
                asked if is_old(asked) => Found::Nobody("no route".to_owned()),
                _ => Found::Here,
            };
            let answers = needs.asked.iter().map(|asked| (asked.clone(), found(asked))).collect();
            needs.hindrances(&answers).iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(hindrances(Found::Here), [""; 0]);
        let expected = "shard `a`: a replica would be created on node `n4`, which cannot take it: gone";
        assert_eq!(hindrances(Found::Nobody("gone".to_owned())), [expected]);
    }
}
