//! A node's recent events, and its current problems with their start times. No I/O.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::millis;
use crate::net::Moment;
use crate::protocol::prose::named;
use crate::protocol::reports::autopilot::decision_text;
use crate::protocol::reports::vitals::{ConditionReport, EVENTS_MAX, EventMark, EventReport, TroubleKind};
use crate::topology::Catalog;

/// A shorter problem is not an event, because reconnects and elections are normal.
const EVENT_DURATION_MIN: Duration = Duration::from_secs(1);

/// A problem, and the node or shard that it affects.
pub type NodeCondition = (TroubleKind, String);

#[derive(Debug)]
struct Held {
    since: Moment,
    noticed: Moment,
    is_told: bool,
}

/// A bounded event history, and the problems that are currently active.
#[derive(Debug, Default)]
pub struct Chronicle {
    newest_first: VecDeque<(Moment, EventReport)>,
    conditions: BTreeMap<NodeCondition, Held>,
}

impl Chronicle {
    pub fn note(&mut self, at: Moment, says: String) {
        self.keep(at, EventReport { ago_ms: 0, says, is_of_others: false, mark: None });
    }

    /// Records an event that graphs mark.
    pub fn mark(&mut self, at: Moment, mark: EventMark, says: String) {
        self.keep(at, EventReport { ago_ms: 0, says, is_of_others: false, mark: Some(mark) });
    }

    fn keep(&mut self, at: Moment, event: EventReport) {
        self.newest_first.push_front((at, event));
        self.newest_first.truncate(EVENTS_MAX);
    }

    /// Records an event about another process, which this node may misjudge.
    pub fn note_of_other(&mut self, now: Moment, says: String) {
        self.keep(now, EventReport { ago_ms: 0, says, is_of_others: true, mark: None });
    }

    /// Updates the set of active problems, each given with its earliest known time.
    pub fn follow(&mut self, present: BTreeMap<NodeCondition, Moment>, now: Moment) {
        let mut before = std::mem::take(&mut self.conditions);
        let mut begun: BTreeMap<TroubleKind, (Moment, Vec<String>)> = BTreeMap::new();
        for (condition, since) in present {
            let mut held = before.remove(&condition).unwrap_or(Held { since, noticed: now, is_told: false });
            if !held.is_told && now.since(held.noticed) >= EVENT_DURATION_MIN {
                held.is_told = true;
                begun.entry(condition.0).or_insert((held.since, Vec::new())).1.push(condition.1.clone());
            }
            self.conditions.insert(condition, held);
        }
        let mut over: BTreeMap<TroubleKind, Vec<String>> = BTreeMap::new();
        for ((kind, about), _) in before.into_iter().filter(|(_, held)| held.is_told) {
            over.entry(kind).or_default().push(about);
        }
        for (kind, (since, about)) in begun {
            self.tell(since, kind, words(kind).0, &about);
        }
        for (kind, about) in over {
            self.tell(now, kind, words(kind).1, &about);
        }
    }

    /// Records one event for all subjects, so that a node with a thousand shards does not flush its earlier history.
    fn tell(&mut self, at: Moment, kind: TroubleKind, words: Option<&str>, about: &[String]) {
        if let Some((words, about)) = words.zip(named(about)) {
            let is_of_others = matches!(kind, TroubleKind::ProcessGone | TroubleKind::ShardWithoutLeader);
            self.keep(at, EventReport { ago_ms: 0, says: words.replace("{}", &about), is_of_others, mark: None });
        }
    }

    /// Records events for the differences between two revisions of the catalog.
    pub fn compare(&mut self, old: &Catalog, new: &Catalog, now: Moment) {
        if new.version > old.version {
            self.mark(now, EventMark::Edit, format!("version {} is accepted{}", new.version, edits(old, new)));
        }
        if new.level > old.level {
            self.note(now, format!("the upgrade to level {} is finished", new.level));
        }
        let decided = new.autopilot.decided.saturating_sub(old.autopilot.decided) as usize;
        if let Some(last) = new.autopilot.log.back().filter(|_| decided > 0) {
            let more = if decided > 1 { format!(" (and {} more)", decided - 1) } else { String::new() };
            self.mark(now, EventMark::Autopilot, format!("autopilot: {}{more}", decision_text(last)));
        }
        match (slots_move(old), slots_move(new)) {
            (false, true) => self.note(now, "slots begin to move".to_owned()),
            (true, false) => self.note(now, "all slots have moved".to_owned()),
            _ => {}
        }
        for (name, record) in &new.nodes {
            let Some(before) = old.nodes.get(name) else { continue };
            if before.incarnation.is_some() && before.incarnation != record.incarnation {
                self.note(now, format!("{name} has a new data directory"));
            }
            if before.evicted != record.evicted {
                let what = if record.evicted { "are evicted from" } else { "may come back to" };
                self.note(now, format!("leaders {what} {name}"));
            }
        }
    }

    /// The newest `count` events.
    pub fn events(&self, count: usize, now: Moment) -> Vec<EventReport> {
        let report =
            |(at, event): &(Moment, EventReport)| EventReport { ago_ms: millis(now.since(*at)), ..event.clone() };
        self.newest_first.iter().take(count).map(report).collect()
    }

    /// The active problems.
    pub fn conditions(&self, now: Moment) -> Vec<ConditionReport> {
        let report = |((kind, about), held): (&NodeCondition, &Held)| ConditionReport {
            kind: kind.name().to_owned(),
            about: about.clone(),
            for_ms: millis(now.since(held.since)),
        };
        self.conditions.iter().map(report).collect()
    }
}

/// The event texts for a problem's start and end.
const fn words(kind: TroubleKind) -> (Option<&'static str>, Option<&'static str>) {
    match kind {
        TroubleKind::ProcessGone => (Some("{} gone"), Some("{} back")),
        // The new leader reports the end.
        TroubleKind::ShardWithoutLeader => (Some("no leader of {}"), None),
        TroubleKind::PoisonEntry => {
            (Some("a replica of {} cannot apply an entry"), Some("the poison entry of {} is gone"))
        }
        TroubleKind::ReplicasDiffer => (Some("replicas of {} differ"), Some("replicas of {} match again")),
        TroubleKind::DiskFills => (Some("the disk of {} is filling up"), Some("the disk of {} has free space again")),
        TroubleKind::MemoryFills => {
            (Some("the memory of {} is filling up"), Some("the memory of {} has free space again"))
        }
        TroubleKind::ShardStalls => (Some("a shard stalls on {}"), Some("all shards respond again on {}")),
        TroubleKind::CpuLimit => (Some("{} cannot use its idle CPUs"), Some("the CPU limit on {} has ended")),
        TroubleKind::SlowDisk => (Some("the disk of {} is slow"), Some("the disk of {} is fast again")),
        TroubleKind::StoreDamaged => (Some("a store of {} is damaged"), Some("the damaged store of {} is gone")),
        TroubleKind::FilesGone => (Some("files of {} are gone"), Some("the files of {} are back")),
        TroubleKind::StoreBehind => (Some("writes wait for the stores of {}"), Some("the stores of {} have caught up")),
        TroubleKind::CacheSmall => {
            (Some("the filters of {} do not fit its block cache"), Some("the filters of {} fit its block cache again"))
        }
        TroubleKind::Thrashing => (Some("{} is thrashing"), Some("{} has stopped thrashing")),
        TroubleKind::ClockOff => (Some("the clock of {} is off"), Some("the clock of {} is back in sync")),
        TroubleKind::FileRefused => (Some("the file of {} is not accepted"), Some("the file of {} is accepted")),
        _ => (None, None),
    }
}

fn slots_move(catalog: &Catalog) -> bool {
    catalog.slots.iter().any(|owned| {
        let from = catalog.targets.partition_point(|target| target.last < owned.first);
        let mut targets = catalog.targets[from..].iter().take_while(|target| target.first <= owned.last);
        targets.any(|target| target.shard != owned.owner)
    })
}

/// Describes the shards and nodes that were added or removed.
fn edits(old: &Catalog, new: &Catalog) -> String {
    let shards = |one: &Catalog, other: &Catalog| {
        let open = one.shards.iter().filter(|shard| !shard.closing);
        named(open.filter(|shard| other.shard(shard.id).is_none_or(|it| it.closing)).map(|shard| &shard.name))
    };
    let nodes = |one: &Catalog, other: &Catalog| {
        let staying = one.nodes.iter().filter(|(_, record)| !record.leaving).map(|(name, _)| name);
        named(staying.filter(|name| other.nodes.get(*name).is_none_or(|it| it.leaving)))
    };
    let all = [
        ("shard", shards(new, old), "added"),
        ("shard", shards(old, new), "removed"),
        ("node", nodes(new, old), "added"),
        ("node", nodes(old, new), "removed"),
    ];
    let told = all.into_iter().filter_map(|(what, names, how)| Some(format!("{what} {} {how}", names?)));
    told.reduce(|text, more| text + "; " + &more).map_or_else(String::new, |text| format!(": {text}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Moment {
        Moment::at(Duration::from_millis(ms))
    }

    fn told(chronicle: &Chronicle, now_ms: u64) -> Vec<(u64, String)> {
        chronicle.events(EVENTS_MAX, at(now_ms)).into_iter().map(|it| (now_ms - it.ago_ms, it.says)).collect()
    }

    #[test]
    fn what_lasts_is_told_with_its_beginning_and_what_passes_is_not() {
        let mut chronicle = Chronicle::default();
        let gone = |names: &[&str], since| {
            names.iter().map(|name| ((TroubleKind::ProcessGone, (*name).to_owned()), at(since))).collect()
        };
        chronicle.follow(gone(&["n2", "n3"], 500), at(3000));
        assert_eq!(chronicle.conditions(at(3100))[0].for_ms, 2600);
        chronicle.follow(gone(&["n3"], 3900), at(3900));
        assert_eq!(told(&chronicle, 3900), []);
        chronicle.follow(gone(&["n3"], 4000), at(4000));
        chronicle.follow(gone(&[], 0), at(9000));
        assert_eq!(told(&chronicle, 9000), [(9000, "n3 back".to_owned()), (500, "n3 gone".to_owned())]);
    }

    #[test]
    fn a_thousand_shards_make_one_event_and_a_thousand_events_are_kept() {
        let mut chronicle = Chronicle::default();
        let all = || (1000..2000).map(|n| ((TroubleKind::ShardWithoutLeader, n.to_string()), at(0))).collect();
        chronicle.follow(all(), at(0));
        chronicle.follow(all(), at(1000));
        let says = "no leader of 1000, 1001, 1002, 1003, 1004, 1005, 1006, 1007 and 992 more";
        assert_eq!(told(&chronicle, 1000), [(0, says.to_owned())]);
        (0..1200).for_each(|n| chronicle.note(at(2000), n.to_string()));
        let kept = told(&chronicle, 2000);
        assert_eq!((kept.len(), &*kept[0].1, &*kept[999].1), (1000, "1199", "200"));
    }
}
