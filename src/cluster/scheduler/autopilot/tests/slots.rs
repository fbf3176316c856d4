//! The planner of slots with a model load, one virtual minute at a time.
//!
//! `cargo test --lib all_loads_for_a_day -- --ignored --nocapture` runs a whole day, and prints each load's unevenness
//! and the data copied. Unevenness is the highest size or load of a shard, relative to the greater of its share and the
//! largest slot.

use super::*;
use crate::protocol::reports::slots::{KeySample, Measure, SlotLoadReport, SlotReport};
use crate::random::Random;
use crate::topology::assignment::TargetRange;
use crate::topology::catalog::slots::SlotChange;
use crate::topology::config::edit::{Edit, edited};
use crate::topology::{Database, Epoch, SLOT_COUNT, ShardName, Slot, SlotRange};

const MEASURED: &str = "slots = 'measured'\n";
const DAY: u64 = 24 * 60;
const GIB: u64 = 1 << 30;
/// The work per second and shard.
const WORK: f64 = 100_000.0;

struct Loaded {
    model: Model,
    history: SlotHistory,
    random: Random,
    minute: u64,
    /// Per slot. The work is per second.
    bytes: Vec<u64>,
    work: Vec<f64>,
    /// All work is counted by the first node.
    counted: Vec<u64>,
    cpu_limited: BTreeSet<ShardId>,
    /// The nodes whose reports are lost.
    silent: BTreeSet<NodeName>,
    /// Whether reports get lost, and the catalog has elections.
    has_faults: bool,
    report: SlotReport,
}

impl Loaded {
    /// Even load, and 16 GiB of even data.
    fn new(shards: usize, keys: &str, nodes: &str) -> Self {
        Self {
            model: Model::new(&(placement(shards, 3) + keys), nodes),
            history: SlotHistory::new(1, WORK_FLOOR),
            random: Random::new(shards as u64),
            minute: 0,
            bytes: vec![MIB; SLOT_COUNT],
            work: vec![WORK * shards as f64 / SLOT_COUNT as f64; SLOT_COUNT],
            counted: vec![0; SLOT_COUNT],
            cpu_limited: BTreeSet::new(),
            silent: BTreeSet::new(),
            has_faults: false,
            report: SlotReport::default(),
        }
    }

    /// Gives these slots this part of all work.
    fn heat(&mut self, slots: std::ops::Range<usize>, part: f64) {
        let total = WORK * self.model.catalog.open_shard_count() as f64;
        self.work.fill(total * (1.0 - part) / SLOT_COUNT as f64);
        let each = total * part / slots.len() as f64;
        self.work[slots].iter_mut().for_each(|work| *work += each);
    }

    fn reports(&mut self) -> BTreeMap<NodeName, SlotLoadReport> {
        for (counted, work) in self.counted.chunks_mut(512).zip(self.work.chunks(512)) {
            let seconds = 57.0 + (self.random.next() % 600) as f64 / 100.0;
            counted.iter_mut().zip(work).for_each(|(counted, work)| *counted += (work * seconds) as u64);
        }
        let empty = SlotLoadReport { up_ms: self.model.now_ms, ..SlotLoadReport::default() };
        let mut reports = BTreeMap::from_iter(self.model.catalog.nodes.keys().map(|it| (it.clone(), empty.clone())));
        let first = SlotLoadReport {
            work: Slot::all().zip(self.counted.iter().copied()).collect(),
            busy_keys: [b"{hot}1", b"{hot}2"].map(|key| KeySample::new(Database::FIRST, key)).into(),
            ..empty.clone()
        };
        let led = self.model.catalog.shards.iter().map(|shard| shard.id).collect();
        reports.insert(node(1), first);
        reports.insert(node(2), SlotLoadReport { led, bytes: Slot::all().zip(self.bytes.clone()).collect(), ..empty });
        let is_lost = self.has_faults && self.random.next().is_multiple_of(50);
        reports.retain(|name, _| !(self.silent.contains(name) || is_lost && *name == node(1)));
        reports
    }

    /// The next minute's decision, which is not applied yet.
    fn plan(&mut self) -> Option<CatalogCommand> {
        self.minute += 1;
        (0..3).for_each(|_| self.model.round());
        if self.has_faults && self.random.next().is_multiple_of(500) {
            self.history = SlotHistory::new(1, WORK_FLOOR);
        }
        let (reports, now_ms) = (self.reports(), self.model.now_ms);
        let now = Moment::at(Duration::from_millis(now_ms));
        self.history.observe(&self.model.catalog, reports, &self.cpu_limited, now, now_ms);
        let round = SlotRound::of(&self.model.catalog, &self.model.facts(), &mut self.history, now_ms);
        self.report = round.report;
        round.command
    }

    /// Runs for so long, and returns the decisions about slots and shards. Slots arrive within three minutes.
    fn pass(&mut self, minutes: u64) -> Vec<Decision> {
        let mut all = Vec::new();
        for _ in 0..minutes {
            if self.minute.is_multiple_of(3) {
                self.finish_moves();
            }
            if let Some(command) = self.plan() {
                self.model.apply(&command);
                self.model.catalog.validate().unwrap();
                self.check_peaks();
                let CatalogCommand::Rebalance { decisions, .. } = command else { panic!("{command:?}") };
                all.extend(decisions);
            }
        }
        all
    }

    /// No node may exceed its limit if it first gains all its slots, and then copies its largest between its own shards.
    fn check_peaks(&self) {
        let catalog = &self.model.catalog;
        for name in catalog.nodes.keys().filter(|_| !catalog.memory.config.evicts_all_keys()) {
            let limit = self.model.limits.get(name).copied().unwrap_or(self.model.limit_bytes);
            if limit == 0 {
                continue;
            }
            let is_here = |shard| catalog.shard(shard).unwrap().replica_on(name).is_some();
            let [mut held, mut gained, mut doubled] = [0; 3];
            for (slot, bytes) in Slot::all().zip(&self.bytes) {
                match [catalog.owner(slot).id, catalog.target(slot)] {
                    [from, to] if is_here(from) => {
                        held += bytes;
                        doubled = doubled.max(if from != to && is_here(to) { *bytes } else { 0 });
                    }
                    [_, to] if is_here(to) => gained += bytes,
                    _ => {}
                }
            }
            assert!(held + gained + doubled <= limit.max(held), "{name}: {held} + {gained} + {doubled}");
        }
    }

    /// Each shard's real bytes, in percent of the mean.
    fn size_percents(&self) -> Vec<u64> {
        let catalog = &self.model.catalog;
        let mean = self.bytes.iter().sum::<u64>() as f64 / catalog.open_shard_count() as f64;
        let targets = catalog.targets_by_slot();
        let bytes_of = |id| targets.iter().zip(&self.bytes).filter(|it| *it.0 == id).map(|it| it.1).sum::<u64>();
        catalog.data_shards().iter().map(|shard| (bytes_of(shard.id) as f64 * 100.0 / mean).round() as u64).collect()
    }

    fn finish_moves(&mut self) {
        let catalog = &mut self.model.catalog;
        let owned = |it: &TargetRange| SlotRange { first: it.first, last: it.last, owner: it.shard, epoch: Epoch(1) };
        catalog.slots = catalog.targets.iter().map(owned).collect();
        self.model.sizes.clear();
        for range in &catalog.targets {
            let bytes: u64 = self.bytes[usize::from(range.first)..=usize::from(range.last)].iter().sum();
            *self.model.sizes.entry(range.shard).or_default() += bytes;
        }
    }

    /// The highest size or load, relative to the greater of a fair share and the largest slot. This does not use `Shares`.
    fn unevenness(&self) -> f64 {
        let (targets, count) = (self.model.catalog.targets_by_slot(), self.model.catalog.open_shard_count() as f64);
        let bytes = Vec::from_iter(self.bytes.iter().map(|bytes| *bytes as f64));
        let highest = |amounts: &[f64]| {
            let mut sums: BTreeMap<ShardId, f64> = BTreeMap::new();
            targets.iter().zip(amounts).for_each(|(shard, amount)| *sums.entry(*shard).or_default() += amount);
            let share = amounts.iter().sum::<f64>() / count;
            [sums.into_values().fold(0.0, f64::max), amounts.iter().copied().fold(share, f64::max)].map(|it| it / share)
        };
        let ([size, size_bound], [load, load_bound]) = (highest(&bytes), highest(&self.work));
        (size / size_bound).max(load / load_bound)
    }

    /// The part of all data that these decisions have copied.
    fn copied(&self, decisions: &[Decision]) -> f64 {
        decisions.iter().map(|it| it.bytes).sum::<u64>() as f64 / self.bytes.iter().sum::<u64>() as f64
    }

    fn counts(&self) -> Vec<u32> {
        let catalog = &self.model.catalog;
        catalog.data_shards().iter().filter(|it| !it.closing).map(|it| catalog.target_count(it.id)).collect()
    }

    fn waiting(&self) -> &str {
        self.report.waiting.as_deref().unwrap_or_default()
    }
}

type Skew = fn(&mut Loaded);

const SKEWS: [(&str, Skew); 3] = [
    ("Zipf load", |cluster| {
        for rank in 1..=SLOT_COUNT {
            cluster.work[rank * 7919 % SLOT_COUNT] *= SLOT_COUNT as f64 / 10.0 / rank as f64;
        }
    }),
    ("a hot slot", |cluster| cluster.heat(5000..5001, 0.3)),
    ("a huge slot", |cluster| cluster.bytes[5000] = 16 * GIB * 3 / 7),
];

fn with_faults(shards: usize) -> Loaded {
    Loaded { has_faults: true, ..Loaded::new(shards, MEASURED, "1 2 3 4 5 6") }
}

/// The second half of the time must be quiet.
fn check_steady_loads(shards: usize, minutes: u64) {
    assert_eq!(with_faults(shards).pass(minutes), [], "even load, {shards} shards");
    for (name, skew) in SKEWS {
        let mut cluster = with_faults(shards);
        skew(&mut cluster);
        let before = cluster.unevenness();
        let (early, late) = (cluster.pass(minutes / 2), cluster.pass(minutes / 2));
        let (after, early, late) = (cluster.unevenness(), cluster.copied(&early), cluster.copied(&late));
        println!("{name}, {shards} shards: from {before:.2} to {after:.2}, copying {early:.3} and then {late:.3}");
        assert!(after <= 1.3 && late <= 0.02, "{name}, {shards} shards");
    }
}

fn check_jumping_hot_spot(shards: usize, minutes: u64) {
    let (mut cluster, mut decisions) = (with_faults(shards), Vec::new());
    for _ in 0..minutes / 15 {
        let first = cluster.random.next() as usize % (SLOT_COUNT - 500);
        cluster.heat(first..first + 500, 0.3);
        decisions.extend(cluster.pass(15));
        // Checked in each round, because a planner without a limit soon makes the model slow.
        assert!(cluster.copied(&decisions) <= 0.26, "{shards} shards: {}", cluster.copied(&decisions));
    }
    let copied = cluster.copied(&decisions);
    println!("a jumping hot spot, {shards} shards: copying {copied:.3}");
    assert!(copied > 0.0, "{shards} shards");
}

#[test]
fn even_load_moves_nothing_and_skewed_loads_even_out() {
    check_steady_loads(4, 180);
}

#[test]
fn a_jumping_hot_spot_moves_a_quarter_of_the_data_at_most() {
    check_jumping_hot_spot(crate::test_size::sampled_or(12, 32), crate::test_size::sampled_or(DAY / 4, DAY / 2));
}

#[test]
#[ignore = "takes minutes"]
fn all_loads_for_a_day() {
    for shards in [4, 12, 32] {
        check_steady_loads(shards, DAY);
        check_jumping_hot_spot(shards, DAY);
    }
}

#[test]
fn a_spike_and_a_light_load_move_nothing() {
    let mut cluster = Loaded::new(4, MEASURED, "1 2 3");
    cluster.pass(12);
    cluster.heat(0..100, 0.8);
    assert_eq!(cluster.pass(9), []);
    cluster.work.iter_mut().for_each(|work| *work /= 20.0);
    assert_eq!(cluster.pass(30), []);
    assert_eq!(cluster.report.uneven().count(), 0);
}

#[test]
fn by_count_an_oversized_slot_is_named_and_the_moves_are_only_previewed() {
    let mut cluster = Loaded::new(4, "", "1 2 3");
    let slot = Slot::of_key(b"hot");
    cluster.heat(slot.index()..slot.index() + 1, 0.5);
    assert_eq!(cluster.pass(15), []);
    let [share] = Vec::from_iter(cluster.report.uneven())[..] else { panic!("{:?}", cluster.report) };
    let oversized = share.oversized.as_ref().unwrap();
    assert_eq!((oversized.slot, oversized.measure), (slot, Measure::Load));
    assert!(oversized.text().starts_with("hash tag {hot}") && (240..260).contains(&share.load_percent), "{share:?}");
    assert_eq!((motives(&cluster.report.planned), cluster.waiting()), ([Motive::Even].into(), ""));
}

#[test]
fn a_silent_node_voids_its_minutes() {
    let mut cluster = Loaded::new(4, MEASURED, "1 2 3");
    cluster.bytes[..4096].fill(2 * MIB);
    cluster.silent.insert(node(3));
    assert_eq!(cluster.pass(30), []);
    assert_eq!(cluster.waiting(), "0 of 10 minutes are measured");
    cluster.silent.clear();
    assert_eq!((cluster.pass(10).len(), cluster.pass(1).len()), (0, 1));
}

#[test]
fn pauses_upgrades_and_full_nodes_hold_slots_back() {
    let mut cluster = Loaded::new(2, MEASURED, "1 2 3 4 5 6");
    cluster.bytes[..8192].fill(2 * MIB);
    cluster.model.pause(Some(node(6)), 20);
    assert_eq!((cluster.pass(15), cluster.waiting()), (vec![], "the autopilot is paused"));
    assert_eq!(motives(&cluster.report.planned), [Motive::Even].into());
    cluster.model.releases_differ = true;
    assert_eq!((cluster.pass(10), cluster.waiting()), (vec![], "the nodes run different releases"));
    cluster.model.releases_differ = false;
    let taker = cluster.model.catalog.data_shards()[1].replicas[0].node.clone();
    cluster.model.limits.insert(taker.clone(), 10 * GIB);
    assert_eq!(cluster.pass(5), []);
    assert!(cluster.waiting().contains("no room"), "{}", cluster.waiting());
    cluster.model.limits.insert(taker, 12 * GIB);
    let moved: u64 = cluster.pass(60).iter().map(|it| it.bytes).sum();
    assert!(moved > 0 && 8 * GIB + moved <= 12 * GIB * 8 / 10, "{moved}");
}

#[test]
fn a_late_decision_is_refused() {
    let mut cluster = Loaded::new(4, MEASURED, "1 2 3");
    cluster.heat(0..100, 0.5);
    let late = (0..20).find_map(|_| cluster.plan()).unwrap();
    let is_refused = |model: &Model| matches!(model.catalog.foresee(&late), CatalogOutcome::Refused { .. });
    let before = cluster.model.catalog.clone();
    let changes: [&dyn Fn(&mut Model); 3] =
        [&|it| it.apply(&late), &|it| it.edit("1 2 3 4"), &|it| it.pause(Some(node(1)), 5)];
    for change in changes {
        cluster.model.catalog = before.clone();
        assert!(!is_refused(&cluster.model));
        change(&mut cluster.model);
        assert!(is_refused(&cluster.model));
    }
    let CatalogCommand::Rebalance { decisions, .. } = late else { panic!("{late:?}") };
    let unfit = [
        SlotChange::Retarget(vec![TargetRange { first: 0, last: 0, shard: ShardId::CATALOG }]),
        SlotChange::Retarget(vec![TargetRange { first: 0, last: 16384, shard: ShardId(1) }]),
        SlotChange::AddShard { name: ShardName::new("new"), nodes: [1, 2, 3].map(node).into(), slots: Vec::new() },
    ];
    for change in unfit {
        let outcome = before.foresee(&before.rebalancing(change, decisions.clone()));
        assert!(matches!(outcome, CatalogOutcome::Refused { .. }), "{outcome:?}");
    }
}

#[test]
fn edits_keep_the_measured_shares() {
    let mut cluster = Loaded::new(4, MEASURED, "1 2 3");
    cluster.heat(100..101, 0.3);
    cluster.pass(30);
    let (targets, counts) = (cluster.model.catalog.targets.clone(), cluster.counts());
    assert!(counts[0] < 3000, "{counts:?}");
    cluster.model.edit("1 2 3 4");
    assert_eq!(cluster.model.catalog.targets, targets);

    cluster.model.tables = placement(5, 3) + MEASURED;
    cluster.model.edit("1 2 3 4");
    let expected = counts.iter().chain(&[4096]).map(|count| count * 4 / 5);
    assert!(cluster.counts().into_iter().zip(expected).all(|(a, b)| a.abs_diff(b) <= 2), "{:?}", cluster.counts());

    cluster.model.tables = placement(5, 3);
    cluster.model.edit("1 2 3 4");
    assert!(cluster.counts().iter().all(|count| count.abs_diff(3277) <= 1), "{:?}", cluster.counts());
}

#[test]
fn growing_data_gets_shards_one_by_one_up_to_the_limit_and_edits_keep_them() {
    let mut cluster = Loaded::new(2, &format!("{MEASURED}max_shards = 4\nshard_size = '9gb'\n"), "1 2 3 4");
    cluster.bytes[7] = 10 * GIB;
    assert!(!motives(&cluster.pass(60)).contains(&Motive::Grow), "an oversized slot does not count");
    cluster.bytes.fill(3 * MIB);
    cluster.model.limit_bytes = 20 * GIB;
    cluster.finish_moves();
    assert!(!motives(&cluster.pass(10)).contains(&Motive::Grow));
    assert!(cluster.waiting().contains("too few nodes are fit and have room"), "{}", cluster.waiting());
    cluster.model.limit_bytes = 0;
    let grown = Vec::from_iter(cluster.pass(240).into_iter().filter(|it| it.motive == Motive::Grow));
    assert_eq!(Vec::from_iter(grown.iter().map(|it| it.shard.as_str())), ["s3", "s4"]);
    assert!(
        grown[1].at_ms - grown[0].at_ms > 30 * 60_000 && grown[0].reason.contains("`shard_size` is 9"),
        "{grown:?}"
    );

    cluster.model.edit("1 2 3 4 5");
    assert_eq!(cluster.counts().len(), 4);
    let catalog = &cluster.model.catalog;
    let after = |edit: Edit| {
        let file = catalog.accepted().unwrap();
        let text = edited(&file, Some(catalog), &edit, file.version + 1, file.version).unwrap();
        catalog.after(&ShardsConfig::parse(&text, "f").unwrap()).unwrap().open_shard_count()
    };
    let settings = crate::topology::ShardSettings::of_weight(1);
    let shard = crate::topology::ShardConfig { name: ShardName::new("x"), nodes: Vec::new(), settings };
    let edits = [Edit::RemoveShard(ShardName::new("s4")), Edit::Pin(Vec::new()), Edit::AddShard(shard)];
    assert_eq!(edits.map(after), [3, 4, 5]);
    let restored = Catalog::found_grown(ClusterId(2), 0, &catalog.accepted().unwrap(), &BTreeMap::new(), 3);
    assert_eq!((restored.open_shard_count(), restored.autopilot.placement), (3, catalog.autopilot.placement));
}

#[test]
fn a_new_shard_gets_no_huge_slot_and_the_first_can_then_be_emptied() {
    let mut cluster = Loaded::new(1, &format!("{MEASURED}max_shards = 2\n"), "1 2 3");
    cluster.bytes[SLOT_COUNT - 2] = 20 * GIB;
    let decisions = cluster.pass(11);
    assert_eq!((decisions[0].motive, decisions[0].bytes, cluster.counts()), (Motive::Grow, 8 * GIB, vec![8192; 2]));
    let (catalog, edit) = (&cluster.model.catalog, Edit::SetWeight(ShardName::new("s1"), 0));
    let text = edited(&catalog.accepted().unwrap(), Some(catalog), &edit, 2, 1).unwrap();
    assert_eq!(catalog.after(&ShardsConfig::parse(&text, "f").unwrap()).unwrap().target_count(ShardId(1)), 0);
}

#[test]
fn two_huge_slots_part_unless_the_cluster_is_a_cache() {
    for (memory, is_parted) in [("", true), ("[memory]\nlimit = '1gb'\npolicy = 'allkeys-lru'\n", false)] {
        let mut cluster = Loaded::new(2, &format!("{MEASURED}{memory}"), "1 2 3");
        cluster.bytes[7..9].fill(32 * GIB);
        cluster.pass(90);
        let targets = cluster.model.catalog.targets_by_slot();
        assert_eq!(targets[7] != targets[8], is_parted);
    }
}

#[test]
fn a_shard_that_lacks_cpu_time_gets_a_new_one_unless_one_slot_is_the_cause() {
    for (part, shards) in [(0.0, 3), (0.4, 2)] {
        let mut cluster = Loaded::new(2, &format!("{MEASURED}max_shards = 3\nshard_size = '1tb'\n"), "1 2 3");
        cluster.heat(7..8, part);
        cluster.pass(15);
        cluster.cpu_limited.insert(ShardId(1));
        assert!(!motives(&cluster.pass(10)).contains(&Motive::Grow));
        cluster.pass(10);
        assert_eq!(cluster.counts().len(), shards);
    }
}

#[test]
fn a_shard_with_an_oversized_slot_gets_more_of_its_nodes() {
    let mut cluster = Loaded::new(12, MEASURED, "1 2 3 4 5 6");
    cluster.heat(7..8, 0.3);
    assert!(!motives(&cluster.pass(60)).contains(&Motive::Weigh));
    assert!(motives(&cluster.pass(120)).contains(&Motive::Weigh));
    let catalog = &cluster.model.catalog;
    assert_eq!(catalog.bulk(ShardId(1)), 4);
    for site in Layout::of(catalog).sites {
        let is_bulky = catalog.shards[1].replica_on(&site.name).is_some();
        assert!((7..=8).contains(&(site.replicas + 3 * u32::from(is_bulky))), "{site:?}");
    }
    cluster.heat(7..8, 0.0);
    cluster.pass(120);
    assert_eq!(cluster.model.catalog.autopilot.bulks, []);
}

#[test]
fn wrong_keys_name_their_cure() {
    let cases = [
        ("slots = 'load'", "`slots` is `count` or `measured`, not `load`"),
        ("max_shards = 8", "`max_shards` needs `slots = \"measured\"`"),
        ("slots = 'measured'\nmax_shards = 3", "raise it to 4"),
        ("slots = 'measured'\nshard_size = '1gb'", "`shard_size` needs `max_shards`"),
        ("slots = 'measured'\nmax_shards = 8\nshard_size = '0'", "`shard_size` is a number of bytes above 0"),
    ];
    for (keys, cure) in cases {
        let error = parsed(1, &format!("{}{keys}\n", placement(4, 3)), "1 2 3").unwrap_err();
        assert!(error.contains(cure), "{error}");
    }
    let level = |keys: &str| parsed(1, &(placement(4, 3) + keys), "1 2 3").unwrap().level;
    assert_eq!((level(""), level(MEASURED)), (Level(3), Level(4)));
}

#[test]
fn a_few_large_slots_are_reported_as_they_are_and_no_empty_slot_moves() {
    for (slot_bytes, expected) in [(MIB, [200, 0]), (20 * MIB, [113, 88])] {
        let mut cluster = Loaded::new(2, MEASURED, "1 2 3");
        cluster.work.fill(0.0);
        cluster.bytes.fill(0);
        (0..16).for_each(|number| cluster.bytes[number * 500] = slot_bytes);
        cluster.pass(30);
        assert_eq!(cluster.size_percents(), expected);
        assert_eq!(Vec::from_iter(cluster.report.shards.iter().map(|it| it.size_percent)), expected);
        assert!(cluster.counts()[1] <= 8192 + 8, "{:?}", cluster.counts());
    }
}

#[test]
fn a_shard_gets_slots_back_after_its_hot_key_has_cooled() {
    for slot_bytes in [0, MIB] {
        let mut cluster = Loaded::new(12, MEASURED, "1 2 3");
        cluster.bytes.fill(slot_bytes);
        cluster.heat(7..8, 0.3);
        cluster.pass(30);
        assert!(cluster.counts()[0] < 100, "{:?}", cluster.counts());
        cluster.heat(7..8, 0.0);
        cluster.pass(60);
        assert!(cluster.counts().iter().all(|count| (1000..1650).contains(count)), "{:?}", cluster.counts());
        assert_eq!(cluster.pass(70), []);
    }
}

#[test]
fn a_nearly_full_node_waits_for_room_to_hold_a_large_slot_twice() {
    let mut cluster = Loaded::new(2, MEASURED, "1 2 3");
    cluster.work.fill(0.0);
    cluster.bytes.fill(0);
    cluster.bytes[7..9].fill(15 * GIB);
    cluster.model.limit_bytes = 40 * GIB;
    assert_eq!(cluster.pass(20), []);
    assert!(cluster.waiting().contains("no room"), "{}", cluster.waiting());
    cluster.model.limit_bytes = 60 * GIB;
    cluster.pass(5);
    assert_eq!(cluster.size_percents(), [100, 100]);
}
