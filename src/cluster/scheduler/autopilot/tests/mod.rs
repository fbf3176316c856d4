//! The planner with a model cluster, in virtual time.

mod balance;
mod catalog;
mod file;
mod fitness;
mod losses;
mod random;
mod repair;
mod slots;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::facts::{GroupFacts, Joiner, NodeFacts};
use super::*;
use crate::net::Moment;
use crate::protocol::reports::autopilot::RoundReport;
use crate::topology::catalog::autopilot::{Decision, Motive, Pause};
use crate::topology::placement::Layout;
use crate::topology::{
    Catalog, CatalogCommand, CatalogOutcome, ClusterId, Incarnation, Level, LogIndex, NodeName, ReplicaId,
    ReplicaRecord, ShardId, ShardRecord, ShardsConfig,
};

const ROUND_MS: u64 = 20_000;
/// The rounds that a copy takes.
const COPY_ROUNDS: u64 = 2;
const MIB: u64 = 1 << 20;

/// Each node is like `4b@h2*3`: its number, and optionally its zone, its host and its capacity.
fn node_tables(nodes: &str) -> String {
    let table = |node: &str| {
        let (node, capacity) =
            node.split_once('*').map_or((node, String::new()), |(it, n)| (it, format!("capacity = {n}\n")));
        let (node, host) =
            node.split_once('@').map_or((node, String::new()), |(it, host)| (it, format!("host = '{host}'\n")));
        let (number, zone) = node.split_at(node.trim_end_matches(char::is_alphabetic).len());
        let zone = if zone.is_empty() { String::new() } else { format!("zone = '{zone}'\n") };
        format!("[[node]]\nname = 'n{number}'\naddr = 'm{number}:1'\n{zone}{host}{capacity}")
    };
    nodes.split_whitespace().map(table).collect()
}

fn placement(shards: usize, replicas: usize) -> String {
    format!("[placement]\nshards = {shards}\nreplicas = {replicas}\n")
}

fn parsed(version: u64, tables: &str, nodes: &str) -> Result<ShardsConfig, String> {
    ShardsConfig::parse(&format!("version = {version}\n{tables}{}", node_tables(nodes)), "f")
        .map_err(|it| it.to_string())
}

fn node(number: usize) -> NodeName {
    NodeName::new(&format!("n{number}"))
}

/// A cluster that carries out what its catalog says.
struct Model {
    catalog: Catalog,
    /// The file's tables other than its nodes.
    tables: String,
    history: History,
    now_ms: u64,
    down: BTreeSet<NodeName>,
    /// The nodes at which no copy arrives.
    stuck: BTreeSet<NodeName>,
    /// The nodes whose disks are full.
    full: BTreeSet<NodeName>,
    releases_differ: bool,
    limit_bytes: u64,
    /// The nodes that have another limit.
    limits: BTreeMap<NodeName, u64>,
    /// The shards that do not have 1 MiB.
    sizes: BTreeMap<ShardId, u64>,
    voters: BTreeMap<ShardId, Vec<ReplicaId>>,
    /// For how many rounds each learner has been copying.
    copied: BTreeMap<ReplicaId, u64>,
    decisions: Vec<Decision>,
    report: RoundReport,
}

impl Model {
    fn new(tables: &str, nodes: &str) -> Self {
        let file = parsed(1, tables, nodes).unwrap();
        let catalog = Catalog { level: Level::NEWEST, ..Catalog::found(ClusterId(1), 0, &file, &BTreeMap::new()) };
        let (history, now_ms, down, stuck, releases_differ, limit_bytes) = Default::default();
        let (full, limits, sizes, voters, copied, decisions, report) = Default::default();
        let tables = tables.to_owned();
        let mut model = Self {
            catalog,
            tables,
            history,
            now_ms,
            down,
            stuck,
            full,
            limits,
            releases_differ,
            limit_bytes,
            sizes,
            voters,
            copied,
            decisions,
            report,
        };
        model.advance();
        model
    }

    #[track_caller]
    fn apply(&mut self, command: &CatalogCommand) {
        let outcome = self.catalog.apply(command);
        assert!(matches!(outcome, CatalogOutcome::Accepted { .. }), "{outcome:?} for {command:?}");
    }

    #[track_caller]
    fn edit(&mut self, nodes: &str) {
        let file = parsed(self.catalog.version + 1, &self.tables, nodes).unwrap();
        self.apply(&self.catalog.proposal(&*file.text, "f"));
    }

    fn pause(&mut self, node: Option<NodeName>, minutes: u64) {
        let pause = Pause { node, since_ms: self.now_ms, until_ms: Some(self.now_ms + minutes * 60_000) };
        self.apply(&CatalogCommand::Pause { pause });
    }

    fn stop(&mut self, numbers: &[usize]) {
        self.down = numbers.iter().copied().map(node).collect();
    }

    fn works(&self, node: &NodeName) -> bool {
        !self.down.contains(node) && !self.full.contains(node)
    }

    /// Gives a node an empty disk, unless a shard would lose its majority.
    fn wipe(&mut self, name: &NodeName) {
        let survives = |shard: &ShardRecord| {
            self.live(shard).iter().filter(|it| it.node != *name).count() * 2 > self.voters_of(shard).len()
        };
        let old = self.catalog.nodes.get(name).filter(|it| !it.leaving).and_then(|it| it.incarnation);
        if let Some(old) = old
            && self.catalog.shards.iter().all(survives)
        {
            let new = Incarnation(u128::from(self.catalog.revision.0) + 1000);
            self.apply(&CatalogCommand::ReplaceNode { name: name.clone(), old, new });
        }
    }

    fn size(&self, shard: ShardId) -> u64 {
        self.sizes.get(&shard).copied().unwrap_or(if shard == ShardId::CATALOG { 0 } else { MIB })
    }

    fn voters_of(&self, shard: &ShardRecord) -> Vec<ReplicaId> {
        self.voters.get(&shard.id).cloned().unwrap_or_else(|| shard.replicas.iter().map(|it| it.id).collect())
    }

    fn live<'a>(&self, shard: &'a ShardRecord) -> Vec<&'a ReplicaRecord> {
        let voters = self.voters_of(shard);
        shard.all_replicas().filter(|it| voters.contains(&it.id) && !self.down.contains(&it.node)).collect()
    }

    fn leader(&self, shard: &ShardRecord) -> Option<NodeName> {
        let live = self.live(shard);
        (live.len() * 2 > self.voters_of(shard).len()).then(|| live[shard.id.0 as usize % live.len()].node.clone())
    }

    /// Registers new nodes, and takes each group one step towards its desired members.
    fn advance(&mut self) {
        for (name, record) in self.catalog.nodes.clone() {
            if record.incarnation.is_none() && !self.down.contains(&name) {
                let incarnation = Incarnation(self.catalog.revision.0.into());
                self.apply(&CatalogCommand::RegisterNode { name, incarnation });
            }
        }
        for shard in self.catalog.shards.clone() {
            let mut voters = self.voters_of(&shard);
            let surplus = voters.iter().copied().find(|id| shard.replica(*id).is_none());
            let is_led = self.leader(&shard).is_some();
            let is_held_up = |it: &ReplicaRecord| !self.works(&it.node) || self.stuck.contains(&it.node);
            match shard.replicas.iter().filter(|it| !voters.contains(&it.id)).min_by_key(|it| is_held_up(it)) {
                _ if !is_led => {}
                Some(it) if is_held_up(it) => {}
                Some(it) => {
                    if *self.copied.entry(it.id).and_modify(|rounds| *rounds += 1).or_insert(1) > COPY_ROUNDS {
                        voters.retain(|id| Some(*id) != surplus);
                        voters.push(it.id);
                    }
                }
                None => voters.retain(|id| Some(*id) != surplus),
            }
            if is_led && shard.leaving.iter().any(|it| !voters.contains(&it.id)) {
                let (index, revision, members) = (LogIndex(self.now_ms), self.catalog.revision, voters.clone());
                self.apply(&CatalogCommand::RecordMembers { shard: shard.id, index, revision, members });
            }
            self.voters.insert(shard.id, voters);
        }
    }

    fn facts(&self) -> Facts {
        let mut data_bytes: BTreeMap<&NodeName, u64> = BTreeMap::new();
        let mut groups = typed_index_collections::TiVec::new();
        for shard in &self.catalog.shards {
            let (voters, bytes, live) = (self.voters_of(shard), self.size(shard.id), self.live(shard));
            live.iter().for_each(|it| *data_bytes.entry(&it.node).or_default() += bytes);
            let joiners = shard.replicas.iter().filter(|it| !voters.contains(&it.id)).map(|it| {
                let received_bytes = self.copied.get(&it.id).copied().unwrap_or(0);
                Joiner { replica: it.clone(), received_bytes, held_bytes: 0, lag: None, is_stalled: false }
            });
            let (joiners, able) = (joiners.collect(), live.iter().map(|it| it.id).collect());
            groups.push(GroupFacts { leader: self.leader(shard), quorums: vec![voters], able, bytes, joiners });
        }
        let nodes = self.catalog.nodes.keys().map(|name| {
            let (responds, data_bytes) = (!self.down.contains(name), data_bytes.get(name).copied().unwrap_or(0));
            let limit_bytes = if responds { self.limits.get(name).copied().unwrap_or(self.limit_bytes) } else { 0 };
            let disk_is_full = responds && self.full.contains(name);
            let disk_room_bytes = disk_is_full.then_some(0);
            NodeFacts {
                responds,
                is_heard: responds,
                disk_is_full,
                disk_room_bytes,
                data_bytes,
                limit_bytes,
                evictable_bytes: if self.catalog.memory.config.policy.evicts() { data_bytes } else { 0 },
                ..NodeFacts::default()
            }
        });
        Facts { nodes: nodes.collect(), groups, releases_differ: self.releases_differ }
    }

    /// The next round's decisions, which are not applied yet.
    fn plan(&mut self) -> Vec<CatalogCommand> {
        self.now_ms += ROUND_MS;
        self.advance();
        let mut facts = self.facts();
        self.history.observe(&self.catalog, &mut facts, Moment::at(Duration::from_millis(self.now_ms)));
        let Round { commands, report } = Round::of(&self.catalog, &facts, self.now_ms);
        self.report = report;
        commands
    }

    fn round(&mut self) {
        let commands = self.plan();
        let mut receivers = BTreeSet::new();
        for command in commands {
            let CatalogCommand::Place { decision, .. } = &command else { panic!("{command:?}") };
            let excess = self.excess(decision);
            let working = self.working(decision);
            let ends_stuck_copy = self.ends_stuck_copy(decision);
            self.apply(&command);
            assert!(
                self.working(decision) + usize::from(ends_stuck_copy) >= working,
                "{decision:?} costs a working replica"
            );
            if decision.motive != Motive::Undo {
                assert!(self.excess(decision) <= excess, "{decision:?} worsens the spread");
                assert!(decision.to.iter().all(|to| self.works(to) && receivers.insert(to.clone())), "{decision:?}");
            }
            self.decisions.push(decision.clone());
        }
    }

    /// The shard's desired replicas on working nodes, up to the number that the file asks for.
    fn working(&self, decision: &Decision) -> usize {
        let shard = self.catalog.shards.iter().rfind(|shard| shard.name == decision.shard).unwrap();
        let working = shard.replicas.iter().filter(|it| self.works(&it.node)).count();
        working.min(shard.settings.automatic_voters.unwrap())
    }

    /// Whether it removes a replica that would never have voted.
    fn ends_stuck_copy(&self, decision: &Decision) -> bool {
        let shard = self.catalog.shards.iter().rfind(|shard| shard.name == decision.shard).unwrap();
        let replica = decision.from.as_ref().and_then(|from| shard.replica_on(from));
        replica.is_some_and(|it| self.stuck.contains(&it.node) && !self.voters_of(shard).contains(&it.id))
    }

    /// By how many voters the shard exceeds the best spread over zones that the file allows. This does not use `Layout`.
    fn excess(&self, decision: &Decision) -> usize {
        let mut shards = self.catalog.shards.iter().filter(|shard| shard.name == decision.shard);
        let shard = shards.next_back().unwrap();
        let by_zone = |names: Vec<&NodeName>| {
            let mut counts: BTreeMap<_, usize> = BTreeMap::new();
            names.into_iter().for_each(|name| *counts.entry(&self.catalog.nodes[name].zone).or_default() += 1);
            Vec::from_iter(counts.into_values())
        };
        let eligible = self.catalog.nodes.iter().filter(|(_, it)| !it.leaving && it.capacity > 0);
        let (nodes, voters) =
            (by_zone(eligible.map(|(name, _)| name).collect()), shard.settings.automatic_voters.unwrap());
        let limit = (1..).find(|limit| nodes.iter().map(|count| *count.min(limit)).sum::<usize>() >= voters).unwrap();
        by_zone(shard.replicas.iter().map(|it| &it.node).collect())
            .iter()
            .map(|count| count.saturating_sub(limit))
            .sum()
    }

    /// Runs for so long, and returns the decisions of that time.
    fn pass(&mut self, minutes: u64) -> Vec<Decision> {
        (0..minutes * 60_000 / ROUND_MS).for_each(|_| self.round());
        std::mem::take(&mut self.decisions)
    }

    /// Runs until nothing is left to do now, and returns the decisions about data shards.
    fn settle(&mut self) -> Vec<Decision> {
        for _ in 0..3000 {
            self.round();
            if self.report.queued == 0 && self.report.running.is_empty() {
                return of_data(std::mem::take(&mut self.decisions));
            }
        }
        panic!("it does not settle: {:?}", self.report);
    }

    /// The replicas of each node, in the order of their names.
    fn counts(&self) -> Vec<u32> {
        Layout::of(&self.catalog).sites.iter().map(|site| site.replicas).collect()
    }

    fn waiting(&self) -> String {
        Vec::from_iter(self.report.waiting.iter().map(|it| it.text())).join("\n")
    }
}

fn of_data(mut decisions: Vec<Decision>) -> Vec<Decision> {
    decisions.retain(|it| it.shard.as_str() != "catalog");
    decisions
}

fn motives(decisions: &[Decision]) -> BTreeSet<Motive> {
    decisions.iter().map(|it| it.motive).collect()
}
