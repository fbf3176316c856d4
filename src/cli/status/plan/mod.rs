//! A plan with its estimated cost, as `plan` and `reshard` show it, derived from the plan and the nodes' reports.
//!
//! Key and byte counts are exact if the source's leader has reported per-slot usage. Otherwise they are estimated from the shard's totals,
//! and marked with `about`.

pub mod access;
mod disk;
pub mod edit;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::autopilot::{forecast, forecast_lines, loss_lines};
use super::databases::DatabaseStatus;
use super::gather::Gathered;
use super::users::{self, UsersPlan};
pub use crate::cluster::client::feasibility::SlotUsages;
use crate::cluster::client::feasibility::Transition;
use crate::cluster::client::operator::Operator;
use crate::cluster::scheduler::autopilot::Forecast;
use crate::protocol::internal::control::{Hindrance, SlotUsage};
use crate::protocol::prose::{count_of, joined, size};
use crate::topology::compact::CollectMap;
use crate::topology::config::{ChangedSetting, REDO_AND_RAISE};
use crate::topology::plan::{Fate, Placed, Plan, PlannedMove, PlannedNode, PlannedShard};
use crate::topology::{Catalog, CatalogOutcome, NodeName, ShardId, ShardName, ShardsConfig};
use access::AccessPlan;

/// `pontoon plan --json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PlanEstimate {
    #[serde(flatten)]
    pub plan: Plan,
    #[serde(skip_serializing_if = "UsersPlan::is_empty")]
    pub users: UsersPlan,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access: Option<AccessPlan>,
    /// The changes in the tables other than those of nodes, shards and users.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    settings: Vec<ChangedSetting>,
    /// The users and policies that grant access which this file does not. It is also computed for a file that is refused.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    revoked: Vec<String>,
    /// Hosts that would have several replicas of a shard.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub crowded_hosts: Vec<String>,
    /// The automatic moves that would follow, and what each loss would stop after them.
    #[serde(skip_serializing_if = "Option::is_none")]
    forecast: Option<Forecast>,
    /// Whether the edit sets `disk` for the first time.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    turns_disk_on: bool,
    /// Nodes that would exceed their limit without blocking the edit, and nodes and shards that do not suit `disk`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    memory_warnings: Vec<String>,
    /// Whether the edit waits because a node lacks memory.
    #[serde(skip)]
    pub lacks_memory: bool,
    /// Whether it waits for a higher feature level.
    #[serde(skip)]
    lacks_level: bool,
    /// Keys and bytes of each of the plan's moves.
    load: Vec<Load>,
    /// Slots, keys and bytes that would move.
    total: Load,
    /// Whether keys and bytes are estimates.
    estimated: bool,
    /// Bytes that new replicas of shards with data have to copy.
    replica_bytes: u64,
    /// The minimum duration of the migration at the nodes' rate limits, or `None` without limits.
    seconds_min: Option<u64>,
    /// Leaders that would have to move because their replicas are removed.
    leaders: Vec<MovingLeader>,
    /// What would block the whole file, given the nodes' current state. `None` if this could not be determined.
    waits: Option<Vec<Hindrance>>,
    /// Why `waits` could not be determined.
    unforeseen: Option<String>,
    /// Shards whose slot migrations would stall until they have a leader.
    stalls: Vec<Hindrance>,
    /// Warnings about databases.
    databases: Vec<String>,
    /// The nodes that have replicas now.
    #[serde(skip)]
    holders: BTreeSet<NodeName>,
}

/// Keys and their bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Load {
    keys: u64,
    bytes: u64,
}

/// A leader whose replica is removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct MovingLeader {
    shard: ShardName,
    node: NodeName,
}

impl PlanEstimate {
    /// Adds cost estimates to a plan. `foreseen` is what the catalog's leader reports about unavailable nodes.
    pub fn of(plan: Plan, gathered: &Gathered, usage: &SlotUsages, foreseen: Result<Vec<Hindrance>, String>) -> Self {
        let load: Vec<Load> = plan.moves.iter().map(|planned| load(planned, gathered, usage)).collect();
        let total = load.iter().fold(Load::default(), |sum, load| sum.plus(*load));
        let changed = || plan.shards.iter().filter(|shard| shard.fate == Fate::Changes);
        let copied = |shard: &PlannedShard| {
            let bytes = gathered.leader(shard.id).map_or(0, |(_, replica)| replica.bytes);
            bytes * shard.replicas_added.len() as u64
        };
        let leaving = changed().filter_map(|shard| {
            let (node, _) = gathered.leader(shard.id)?;
            let leaves = shard.replicas_removed.contains(node);
            leaves.then(|| MovingLeader { shard: shard.name.clone(), node: node.clone() })
        });
        let replicas = gathered.catalog.iter().flat_map(|it| &it.shards).flat_map(|shard| shard.all_replicas());
        // A shard without a leader reports no keys, which does not mean that it has none.
        let is_uncounted = |shard| !usage.contains_key(&shard) && (total.keys > 0 || gathered.leader(shard).is_none());
        let databases = DatabaseStatus::all(gathered);
        let memory = plan.memory.or(gathered.catalog.as_ref().map(|catalog| catalog.memory.config));
        let shared_eviction = memory.and_then(|config| DatabaseStatus::shared_eviction(&databases, &config));
        Self {
            replica_bytes: changed().map(copied).sum(),
            seconds_min: seconds(&plan, &load, gathered),
            leaders: leaving.collect(),
            estimated: plan.moves.iter().any(|planned| is_uncounted(planned.from_id)),
            unforeseen: foreseen.as_ref().err().cloned(),
            waits: foreseen.ok(),
            stalls: stalls(&plan, gathered),
            holders: replicas.map(|replica| replica.node.clone()).collect(),
            users: UsersPlan::default(),
            access: None,
            settings: Vec::new(),
            revoked: Vec::new(),
            turns_disk_on: plan.memory.is_some_and(|config| config.has_disk())
                && gathered.catalog.as_ref().is_some_and(|catalog| !catalog.memory.config.has_disk()),
            memory_warnings: Vec::new(),
            lacks_memory: false,
            lacks_level: false,
            crowded_hosts: Vec::new(),
            forecast: None,
            databases: databases.into_iter().filter_map(|database| database.warning).chain(shared_eviction).collect(),
            load,
            total,
            plan,
        }
    }

    /// The reason why the catalog would reject the file, if any.
    pub fn refusal(&self) -> Option<String> {
        let Plan { version, accepted, outcome, .. } = &self.plan;
        match outcome {
            CatalogOutcome::Accepted { .. } | CatalogOutcome::Same { .. } => None,
            CatalogOutcome::Stale { .. } => {
                Some(format!("version {version} is older than the accepted {accepted}; {REDO_AND_RAISE}"))
            }
            CatalogOutcome::Conflict { reason, .. } => Some(format!(
                "the accepted file has version {version}, but different content: {reason}; {REDO_AND_RAISE}"
            )),
            CatalogOutcome::Refused { reason, .. } => Some(reason.clone()),
            CatalogOutcome::Unready { reason, .. } => Some(format!("not possible right now: {reason}")),
        }
    }

    /// Refuses a file that the catalog would accept.
    pub fn refuse(&mut self, reason: String) {
        self.plan.outcome = CatalogOutcome::Refused { version: self.plan.accepted, reason };
    }

    /// What becomes of a file that has a [refusal](Self::refusal).
    pub const fn verdict(&self) -> &'static str {
        let waits = self.lacks_level || matches!(self.plan.outcome, CatalogOutcome::Unready { .. });
        if waits { "would wait" } else { "would be refused" }
    }

    /// What would block the file, given the nodes' current state.
    pub fn waits(&self) -> &[Hindrance] {
        self.waits.as_deref().unwrap_or_default()
    }

    pub fn text(&self) -> String {
        let mut out = String::new();
        let plan = &self.plan;
        let mut line = |text: String| out += &(text + "\n");
        match self.refusal() {
            Some(reason) => {
                line(format!("version {} {}: {reason}", plan.version, self.verdict()));
                return out;
            }
            None if plan.version == plan.accepted => line(format!("version {} is already accepted", plan.accepted)),
            None => line(format!("version {} -> {}", plan.accepted, plan.version)),
        }
        if !self.waits().is_empty() {
            line("not possible right now: the change would not start until all of these are resolved:".to_owned());
        }
        self.waits().iter().for_each(|hindrance| line(format!("waits: {hindrance}")));
        if let Some(reason) = &self.unforeseen {
            line(format!("could not determine whether it would wait for nodes that are down: {reason}"));
        }
        if plan.is_empty() && self.forecast.as_ref().is_none_or(|forecast| forecast.moves.is_empty()) {
            line("nothing moves".to_owned());
        }
        let is_automatic = self.forecast.as_ref().is_some_and(|forecast| !forecast.moves.is_empty());
        plan.nodes.iter().for_each(|node| line(node_text(node, is_automatic, self.holders.contains(&node.name))));
        plan.shards.iter().for_each(|shard| line(shard_text(shard)));
        self.access.iter().flat_map(AccessPlan::lines).for_each(&mut line);
        self.users.lines().into_iter().for_each(&mut line);
        let has_own_line =
            |table: &str| table == "[access]" && self.access.is_some() || table == "[memory]" && plan.memory.is_some();
        self.settings.iter().filter(|it| !has_own_line(&it.table)).for_each(|setting| line(setting.to_string()));
        for leader in &self.leaders {
            line(format!("leader of {}: leaves {}", leader.shard, leader.node));
        }
        if self.replica_bytes > 0 {
            line(format!("replicas copy {}", size(self.replica_bytes)));
        }
        let about = if self.estimated { "about " } else { "" };
        for (planned, load) in plan.moves.iter().zip(&self.load) {
            let PlannedMove { from, to, slots, .. } = planned;
            line(format!("slots {from} -> {to}: {slots} with {about}{}", load.text()));
        }
        if !plan.moves.is_empty() {
            let least =
                self.seconds_min.map_or_else(String::new, |s| format!(", in at least {s} s at the nodes' limits"));
            line(format!("{} of 16384 slots move, {about}{}{least}", plan.slots(), self.total.text()));
        }
        plan.memory.iter().for_each(|config| line(format!("memory changes: {config}")));
        if self.turns_disk_on {
            line(
                "`disk` is turned on, which cannot be undone: each replica writes its data to a store while it serves"
                    .to_owned(),
            );
        }
        if let Some(forecast) = &self.forecast {
            forecast_lines(forecast, false)
                .into_iter()
                .chain(loss_lines("in the end", &forecast.losses))
                .for_each(&mut line);
        }
        self.stalls.iter().for_each(|hindrance| line(format!("stalled: {hindrance}")));
        let warnings = self.memory_warnings.iter().chain(&self.databases).chain(&self.crowded_hosts);
        warnings.for_each(|warning| line(format!("warning: {warning}")));
        out
    }
}

impl Load {
    const fn plus(self, other: Self) -> Self {
        Self { keys: self.keys + other.keys, bytes: self.bytes + other.bytes }
    }

    fn text(self) -> String {
        format!("{} keys, {}", self.keys, size(self.bytes))
    }
}

fn node_text(node: &PlannedNode, is_automatic: bool, has_replicas: bool) -> String {
    let PlannedNode { name, addr, replicas_added, replicas_removed, .. } = node;
    match node.fate {
        Fate::Comes if is_automatic => format!("node {name}: new, at {addr}"),
        Fate::Goes if !has_replicas => format!("node {name}: removed; it has no replicas"),
        Fate::Goes if is_automatic || *replicas_removed == 0 => {
            format!("node {name}: removed once its replicas have left")
        }
        Fate::Comes => format!("node {name}: new, at {addr}, with {replicas_added} replicas"),
        Fate::Changes => format!("node {name}: at {addr} from then on, or with another zone, host, weight or capacity"),
        Fate::Goes => format!("node {name}: removed once its {replicas_removed} replicas have left"),
    }
}

fn shard_text(shard: &PlannedShard) -> String {
    let what = if shard.is_catalog() { "catalog".to_owned() } else { format!("shard {}", shard.name) };
    let mut parts = Vec::new();
    match shard.fate {
        Fate::Comes => parts.push(format!("new, on {}", joined(&shard.nodes))),
        Fate::Goes => return format!("{what}: gives up its slots and is removed"),
        Fate::Changes => {
            if !shard.replicas_added.is_empty() {
                parts.push(format!("replicas join on {}", joined(&shard.replicas_added)));
            }
            if !shard.replicas_removed.is_empty() {
                parts.push(format!("replicas leave {}", joined(&shard.replicas_removed)));
            }
        }
    }
    parts.extend(shard.placed.map(|placed| match placed {
        Placed::ByHand => "placed by hand from then on".to_owned(),
        Placed::Automatically { replicas } => format!("placed automatically, with {}", count_of(replicas, "replica")),
    }));
    if let Some(weight) = shard.weight_before.filter(|weight| *weight != shard.weight_after) {
        parts.push(format!("weight {weight} -> {}", shard.weight_after));
    }
    if shard.slots_before != shard.slots_after {
        parts.push(format!("slots {} -> {}", shard.slots_before, shard.slots_after));
    }
    format!("{what}: {}", parts.join("; "))
}

fn load(planned: &PlannedMove, gathered: &Gathered, usage: &SlotUsages) -> Load {
    if let Some(slots) = usage.get(&planned.from_id) {
        let moves = |slot: &&SlotUsage| planned.runs.iter().any(|run| (run.0..=run.1).contains(&slot.slot.number()));
        let of = |slot: &SlotUsage| Load { keys: slot.keys, bytes: slot.bytes };
        return slots.iter().filter(moves).map(of).fold(Load::default(), Load::plus);
    }
    let Some((_, source)) = gathered.leader(planned.from_id) else { return Load::default() };
    let share = |all: u64| (u128::from(all) * u128::from(planned.slots) / u128::from(source.slots.max(1))) as u64;
    Load { keys: share(source.keys), bytes: share(source.bytes) }
}

/// The source and target shards that have no known leader.
fn stalls(plan: &Plan, gathered: &Gathered) -> Vec<Hindrance> {
    let is_new = |id| plan.shards.iter().any(|shard| shard.id == id && shard.fate == Fate::Comes);
    let ends = plan.moves.iter().flat_map(|m| [(m.from_id, &m.from), (m.to_id, &m.to)]);
    let stuck: BTreeMap<ShardId, &ShardName> =
        ends.filter(|(id, _)| !is_new(*id) && gathered.leader(*id).is_none()).collect_map();
    let reason = "it has no reachable leader, so no slots can move in or out until it has one";
    stuck.into_values().map(|shard| Hindrance { shard: shard.clone(), node: None, reason: reason.to_owned() }).collect()
}

/// The duration of the migration if every node sends at its rate limit, which is the time that the slowest node needs.
fn seconds(plan: &Plan, load: &[Load], gathered: &Gathered) -> Option<u64> {
    let mut sent: BTreeMap<&NodeName, (u64, u64)> = BTreeMap::new();
    for (planned, load) in plan.moves.iter().zip(load) {
        let (node, _) = gathered.leader(planned.from_id)?;
        let limit = gathered.report(node)?.move_bytes_per_second;
        let node = sent.entry(node).or_insert((limit, 0));
        node.1 += load.bytes;
    }
    let needed = sent.values().filter(|(limit, _)| *limit > 0).map(|(limit, bytes)| bytes.div_ceil(*limit));
    needed.max()
}

/// Computes what the file would change, what that would cost, and what would block it.
pub async fn estimate_plan(
    operator: &Operator,
    gathered: &Gathered,
    catalog: &Catalog,
    file: &ShardsConfig,
) -> PlanEstimate {
    let mut reports: Vec<_> = gathered.reports().cloned().collect();
    let trial = catalog.after(file);
    let trial = trial.as_ref().map(|after| Transition { file, before: catalog, after });
    if let Some(trial) = trial {
        trial.complete(operator, &mut reports).await;
    }
    let after = trial.and_then(|trial| trial.placed(&reports, &BTreeSet::new())).map(|(_, after)| after);
    let plan = Plan::as_placed(catalog, file, after.as_ref());
    let sources: Vec<_> = plan.moves.iter().map(|planned| planned.from_id).collect();
    let usage = gathered.usage(operator, sources.into_iter()).await;
    let foreseen = match plan.outcome {
        CatalogOutcome::Accepted { .. } => operator.foresee(&gathered.targets(), &file.text).await,
        _ => Ok(Vec::new()),
    };
    let mut estimate = PlanEstimate::of(plan, gathered, &usage, foreseen.map_err(|error| error.to_string()));
    estimate.lacks_level = file.version > catalog.version && catalog.lacks_level_for(file).is_some();
    estimate.users = UsersPlan::of(&catalog.users().unwrap_or_default(), &file.users, users::usage(gathered));
    estimate.access = AccessPlan::of(catalog.access, file.access, Some(gathered.tls_survey().without_tls()));
    estimate.settings = catalog.accepted().map(|accepted| file.changed_settings(&accepted)).unwrap_or_default();
    estimate.revoked = access::revoked(catalog, file);
    estimate.crowded_hosts = file.crowded_hosts(&catalog.catalog_nodes(file));
    let after = after.filter(|_| estimate.plan.is_possible());
    estimate.forecast =
        estimate.plan.is_possible().then(|| forecast(gathered, catalog, after.as_ref().unwrap_or(catalog)));
    let transition = after.as_ref().map(|after| Transition { file, before: catalog, after });
    if let Some(transition) = transition.filter(|it| it.needs_check()) {
        let found = transition.judge(&reports, &usage);
        if let Some(reason) = found.refusal {
            estimate.refuse(reason);
        }
        (estimate.memory_warnings, estimate.lacks_memory) = (found.warnings, !found.hindrances.is_empty());
        estimate.memory_warnings.extend(disk::warnings(transition.after, &reports));
        estimate.memory_warnings.extend(disk::full_keys(operator, gathered, transition).await);
        if estimate.lacks_memory {
            estimate.waits.get_or_insert_default().extend(found.hindrances);
        }
    }
    estimate
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;

    use super::*;
    use crate::topology::{Catalog, ClusterId, Level, ShardsConfig, Slot};

    fn file(version: u64, shards: &str) -> ShardsConfig {
        let mut text = format!("version = {version}\n");
        for node in ["n1", "n2"] {
            writeln!(text, "[[node]]\nname = \"{node}\"\naddr = \"{node}:1\"").unwrap();
        }
        for name in shards.chars() {
            writeln!(text, "[[shard]]\nname = \"{name}\"\nnodes = [\"n1\"]").unwrap();
        }
        ShardsConfig::parse(&text, "f").unwrap()
    }

    #[test]
    fn moves_are_weighed_by_the_slots_that_move() {
        let catalog = Catalog::found(ClusterId(1), 2, &file(1, "a"), &BTreeMap::new());
        let (source, gathered) = (catalog.data_shards()[0].id, Gathered::default());
        let slot = |number, keys| SlotUsage { slot: Slot::new(number).unwrap(), keys, bytes: keys * 1024 };
        let usage = SlotUsages::from([(source, vec![slot(0, 5), slot(8191, 7), slot(8192, 20), slot(16383, 30)])]);
        let estimate = PlanEstimate::of(Plan::of(&catalog, &file(2, "ab")), &gathered, &usage, Ok(Vec::new()));
        let text = estimate.text();
        let expected = "\
version 1 -> 2
shard a: slots 16384 -> 8193
shard b: new, on n1; slots 0 -> 8191
slots a -> b: 8191 with 30 keys, 30.0 KiB
8191 of 16384 slots move, 30 keys, 30.0 KiB
stalled: shard `a`: it has no reachable leader, so no slots can move in or out until it has one
";
        assert_eq!(text, expected);
        assert_eq!(estimate.refusal(), None);
    }

    #[test]
    fn turning_disk_on_is_marked_as_irreversible_and_changing_it_is_not() {
        let with_disk = |version, bytes: u64| {
            let text = format!("{}[memory]\nlimit = '10b'\ndisk = {bytes}\n", file(version, "a").text);
            ShardsConfig::parse(&text, "f").unwrap()
        };
        for (before, is_new) in [(file(1, "a"), true), (with_disk(1, 100), false)] {
            let catalog =
                Catalog { level: Level::NEWEST, ..Catalog::found(ClusterId(1), 2, &before, &BTreeMap::new()) };
            let plan = Plan::of(&catalog, &with_disk(2, 200));
            let gathered = Gathered { doubt: None, is_of_dev: false, catalog: Some(catalog), answers: Vec::new() };
            let text = PlanEstimate::of(plan, &gathered, &SlotUsages::new(), Ok(Vec::new())).text();
            assert!(text.contains("limit 10 bytes per node, disk 200 bytes per node\n"), "{text}");
            assert_eq!(text.contains("cannot be undone"), is_new, "{text}");
        }
    }

    #[test]
    fn a_refusal_is_all_there_is_to_say() {
        let catalog = Catalog::found(ClusterId(1), 2, &file(3, "a"), &BTreeMap::new());
        let gathered = Gathered::default();
        let estimate =
            PlanEstimate::of(Plan::of(&catalog, &file(2, "ab")), &gathered, &SlotUsages::new(), Ok(Vec::new()));
        assert_eq!(
            estimate.text(),
            format!("version 2 would be refused: version 2 is older than the accepted 3; {REDO_AND_RAISE}\n")
        );
    }

    #[test]
    fn what_waits_is_said_first_and_that_nobody_knows_too() {
        let catalog = Catalog::found(ClusterId(1), 2, &file(1, "a"), &BTreeMap::new());
        let gathered = Gathered::default();
        let estimate =
            |foreseen| PlanEstimate::of(Plan::of(&catalog, &file(2, "ab")), &gathered, &SlotUsages::new(), foreseen);
        let hindrance = Hindrance { shard: ShardName::new("b"), node: None, reason: "node `n1` is gone".to_owned() };
        let waiting = estimate(Ok(vec![hindrance]));
        let begin = "\
version 1 -> 2
not possible right now: the change would not start until all of these are resolved:
waits: shard `b`: node `n1` is gone
shard a: slots";
        assert!(waiting.text().starts_with(begin), "{}", waiting.text());
        assert_eq!((waiting.refusal(), waiting.waits().len()), (None, 1));
        let unknown = estimate(Err("no leader".to_owned()));
        assert!(
            unknown.text().contains("could not determine whether it would wait for nodes that are down: no leader")
        );
        assert_eq!(serde_json::to_value(&unknown).unwrap()["waits"], serde_json::Value::Null);
    }
}
