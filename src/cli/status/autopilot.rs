//! Automatic placement as operators see it: what it is doing, what it would do, and what each loss would stop.

use std::collections::BTreeMap;

use serde::Serialize;

use super::gather::Gathered;
use crate::cluster::scheduler::autopilot::{Facts, Forecast, Loss, unrepairable};
use crate::protocol::prose::{count_of, duration, named, size};
use crate::protocol::reports::autopilot::{RoundReport, Waiting, decision_text};
use crate::topology::catalog::autopilot::{Decision, Motive, Pause};
use crate::topology::config::PlacementConfig;
use crate::topology::{Catalog, NodeName, ShardId, ShardName};

/// The most lines of one kind in `status` and `plan`.
pub(super) const LINES_MAX: usize = 12;
/// How many of the latest decisions `status` has.
const RECENT_MAX: usize = 5;

#[derive(Clone, Debug, Serialize)]
pub struct AutopilotStatus {
    #[serde(flatten)]
    settings: PlacementConfig,
    /// With those that the cluster has added.
    open_shards: usize,
    pub pauses: Vec<Pause>,
    /// The node that plans. `None` around an election of the catalog.
    planner: Option<NodeName>,
    #[serde(flatten)]
    pub round: RoundReport,
    /// The number of decisions so far.
    decided: u64,
    /// The latest decisions, oldest first.
    recent: Vec<Decision>,
    #[serde(skip)]
    missed: Vec<MissedNode>,
    /// The planner's time, in Unix milliseconds.
    #[serde(skip)]
    pub now_ms: u64,
}

/// A node that does not work now, and has automatic replicas.
#[derive(Clone, Debug)]
struct MissedNode {
    name: NodeName,
    /// What is wrong with it, as the words between its name and a duration.
    fault: &'static str,
    /// Its shards that no other node can take.
    unrepairable: Vec<ShardName>,
}

impl MissedNode {
    fn all(names: &[&NodeName], catalog: &Catalog, gathered: &Gathered) -> Vec<Self> {
        if names.is_empty() {
            return Vec::new();
        }
        let shards = unrepairable(catalog, &Facts::of(catalog, gathered.reports()), names);
        let missed = |name: &&NodeName| {
            let is_here =
                |shard: &&ShardName| catalog.shard_named(shard).is_some_and(|it| it.replica_on(name).is_some());
            Self {
                name: (*name).clone(),
                fault: match gathered.report(name).map(|it| &it.disk) {
                    Some(disk) if disk.missing_file.is_some() => "has been without its files",
                    Some(disk) if disk.is_full => "has had a full disk",
                    _ => "has been silent",
                },
                unrepairable: shards.iter().filter(is_here).cloned().collect(),
            }
        };
        names.iter().map(missed).collect()
    }

    /// `repair_in_ms` is the time until its repair is due, unless that has passed or never comes.
    fn line(&self, silent_ms: u64, repair_in_ms: Option<u64>) -> String {
        let outlook = match (repair_in_ms, named(&self.unrepairable)) {
            (None, _) => String::new(),
            (Some(_), Some(shards)) => format!("; no node is free to repair {shards}: bring it back, or add a node"),
            (Some(ms), None) => format!("; repair begins in {}", duration(ms)),
        };
        format!("{} {} for {}{outlook}", self.name, self.fault, duration(silent_ms))
    }
}

impl AutopilotStatus {
    /// `None` without `[placement]`.
    pub fn of(catalog: &Catalog, gathered: &Gathered) -> Option<Self> {
        let record = &catalog.autopilot;
        let leader = gathered.leader(ShardId::CATALOG).and_then(|(node, _)| gathered.report(node));
        let round = leader.and_then(|report| report.placement.round.clone());
        let now_ms = leader.into_iter().chain(gathered.reports()).find_map(|it| it.clock.date_ms).unwrap_or(0);
        let is_missed = |node: &&NodeName| {
            gathered.report(node).is_none_or(|report| report.placement.disk_hangs || report.disk.is_full)
                && catalog
                    .shards
                    .iter()
                    .any(|it| it.settings.automatic_voters.is_some() && it.replica_on(node).is_some())
        };
        let missed = Vec::from_iter(round.iter().flat_map(|round| round.silent_ms.keys()).filter(is_missed));
        Some(Self {
            settings: record.placement?,
            open_shards: catalog.open_shard_count(),
            pauses: record.pauses_at(now_ms).cloned().collect(),
            planner: round.as_ref().and(leader).map(|report| report.node.clone()),
            missed: MissedNode::all(&missed, catalog, gathered),
            round: round.unwrap_or_default(),
            decided: record.decided,
            recent: record.log.iter().skip(record.log.len().saturating_sub(RECENT_MAX)).cloned().collect(),
            now_ms,
        })
    }

    /// Whether the planner has seen this version, and has done what edits ask for and what it can do now.
    pub fn is_settled(&self, version: u64) -> bool {
        let is_due = |waiting: &Waiting| waiting.motive.is_ordered() || waiting.motive == Motive::Balance;
        !self.round.waiting.iter().any(is_due)
            && self.round.version >= version
            && self.round.queued == 0
            && self.round.running.is_empty()
    }

    pub fn pause_text(&self, pause: &Pause) -> String {
        let what = pause
            .node
            .as_ref()
            .map_or_else(|| "repair and balancing are".to_owned(), |node| format!("repair of {node} is"));
        let end = pause.until_ms.map_or_else(
            || "until `pontoon autopilot resume`".to_owned(),
            |until_ms| format!("for another {}", duration(until_ms.saturating_sub(self.now_ms))),
        );
        format!("{what} paused {end}")
    }

    pub fn lines(&self) -> Vec<String> {
        let PlacementConfig { replicas, repair_after_ms, .. } = self.settings;
        let shards = self.open_shards;
        let repair =
            repair_after_ms.map_or_else(|| "no repair".to_owned(), |ms| format!("repair after {}", duration(ms)));
        let state = match (self.round.running.len(), self.round.queued) {
            _ if self.planner.is_none() => "no node is planning now".to_owned(),
            (0, 0) => "nothing is moving".to_owned(),
            (running, queued) => format!("{} running, {queued} queued", count_of(running, "move")),
        };
        let head =
            format!("autopilot: {} of {}, {repair}; {state}", count_of(shards, "shard"), count_of(replicas, "replica"));
        let recent = self
            .recent
            .iter()
            .map(|it| format!("{} ago: {}", duration(self.now_ms.saturating_sub(it.at_ms)), decision_text(it)));
        let silent = self.missed.iter().map(|node| {
            let silent_ms = self.round.silent_ms[&node.name];
            node.line(silent_ms, repair_after_ms.filter(|ms| *ms > silent_ms).map(|ms| ms - silent_ms))
        });
        let pauses = self.pauses.iter().map(|pause| self.pause_text(pause));
        let running = at_most(self.round.running.iter().map(|it| format!("moving {}", it.text())), LINES_MAX);
        let details = pauses
            .chain(recent)
            .chain(at_most(silent, LINES_MAX))
            .chain(running)
            .chain(waiting_lines(&self.round.waiting));
        [head].into_iter().chain(details.map(|line| format!("  {line}"))).collect()
    }
}

pub(super) fn at_most(lines: impl ExactSizeIterator<Item = String>, count: usize) -> impl Iterator<Item = String> {
    let more = lines.len().checked_sub(count).filter(|more| *more > 0).map(|more| format!("and {more} more"));
    lines.take(count).chain(more)
}

fn waiting_lines(waiting: &[Waiting]) -> impl Iterator<Item = String> {
    at_most(waiting.iter().map(|it| format!("waiting to {}", it.text())), LINES_MAX)
}

/// A dry run from the cluster's present state, as if its catalog were `after`.
pub fn forecast(gathered: &Gathered, before: &Catalog, after: &Catalog) -> Forecast {
    Forecast::of(before, after, &Facts::as_planned(before, gathered.reports()))
}

/// The moves of a forecast, all of them or the first few.
pub fn forecast_lines(forecast: &Forecast, lists_all: bool) -> Vec<String> {
    let mut lines = Vec::new();
    if !forecast.moves.is_empty() {
        let copied = if forecast.bytes > 0 { format!(", and copy {}", size(forecast.bytes)) } else { String::new() };
        lines.push(format!("the autopilot would make {}{copied}:", count_of(forecast.moves.len(), "move")));
        let listed = at_most(forecast.moves.iter().map(decision_text), if lists_all { usize::MAX } else { LINES_MAX });
        lines.extend(listed.map(|line| format!("  {line}")));
        let counts = named(forecast.replicas.iter().map(|(node, count)| format!("{node} {count}")));
        lines.extend(counts.map(|counts| format!("replicas in the end: {counts}")));
    }
    lines.extend(waiting_lines(&forecast.waiting));
    lines
}

/// Says what each loss would stop, starting with `when`. A cluster on one host and without zones gets no line.
pub fn loss_lines(when: &str, losses: &[Loss]) -> Vec<String> {
    if losses.len() < 2 {
        return Vec::new();
    }
    let by = |shards: fn(&Loss) -> &Vec<ShardName>| {
        let mut groups: BTreeMap<&Vec<ShardName>, Vec<String>> = BTreeMap::new();
        for loss in losses.iter().filter(|loss| !shards(loss).is_empty()) {
            groups.entry(shards(loss)).or_default().push(format!("{} {}", loss.kind, loss.name));
        }
        let words = |(shards, places): (&Vec<ShardName>, Vec<String>)| {
            let names = shards.iter().map(|it| if it.as_str() == "catalog" { "the catalog" } else { it.as_str() });
            (named(places).unwrap_or_default().replace(", ", " or "), named(names).unwrap_or_default())
        };
        Vec::from_iter(groups.into_iter().map(words))
    };
    let stops =
        by(|loss| &loss.stops).into_iter().map(|(places, shards)| format!("{when}, losing {places} stops {shards}"));
    let mut lines: Vec<String> = at_most(stops, LINES_MAX).collect();
    let is_harmless = |kind: &&str| losses.iter().any(|loss| loss.kind == *kind && loss.stops.is_empty());
    let harmless = Vec::from_iter(["zone", "host"].into_iter().filter(is_harmless)).join(" or ");
    if !harmless.is_empty() {
        let any = if lines.is_empty() { "any one" } else { "any other" };
        lines.push(format!("{when}, losing {any} {harmless} stops nothing"));
    }
    let no_room = by(|loss| &loss.without_room).into_iter();
    let no_room = no_room.map(|(places, shards)| format!("{when}, losing {places} leaves no room to repair {shards}"));
    lines.extend(at_most(no_room, LINES_MAX));
    lines
}
