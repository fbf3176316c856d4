//! Followers of made-up backups, whose restore points fall into the middle of transactions and slot moves.

use super::*;
use crate::keyspace::{LineFormat, failpoint};
use crate::net::Clock;
use crate::random::Random;
use crate::tools::backup::follow::feed::{FEED_SETTINGS, Feed, FeedError, FeedStart};
use crate::tools::backup::follow::standby::{Shortfall, Standby};
use crate::tools::backup::follow::{AfterBreak, ClusterRule, FollowSettings, Follower, FollowerKind, FollowerMetrics};
use crate::tools::backup::manifest::ManifestVersions;

const STANDBY: FollowSettings = FollowSettings { after_break: AfterBreak::LoadNewest, cluster: ClusterRule::First };

impl World {
    /// Stores all entries, and then segments whose restore points approach the ends of the logs, one shard and one entry at a time.
    fn segments_by_entry(&mut self, random: &mut Random) {
        let mut point = self.restore_point();
        point.positions = self.shards.iter().map(|(id, shard)| (*id, shard.stored)).collect();
        loop {
            let behind =
                Vec::from_iter(self.shards.iter().filter(|(id, it)| point.position(**id) < it.last).map(|it| *it.0));
            if behind.is_empty() {
                return;
            }
            let shard = behind[random.next() as usize % behind.len()];
            point.positions.insert(shard, point.position(shard).next());
            point = RestorePoint { positions: point.positions, ..self.restore_point() };
            self.segment_at(point.clone()).unwrap();
        }
    }

    /// The batches that a feed prints until it has to wait.
    fn fed(&self, position: Option<&str>, prints_all: bool) -> Result<Vec<String>, FeedError> {
        self.fed_within(usize::MAX, position, prints_all)
    }

    fn fed_within(
        &self,
        waiting_bytes: usize,
        position: Option<&str>,
        prints_all: bool,
    ) -> Result<Vec<String>, FeedError> {
        with_workspace(|workspace| {
            let (mut skips, metrics, mut out) =
                (Skips::default(), FollowerMetrics::new(Clock::system(), FollowerKind::Feed), Vec::new());
            let mut follower = Follower::new(&self.archive, workspace, &mut skips, FEED_SETTINGS, &metrics)?;
            follower.limit_waiting(waiting_bytes);
            let start = FeedStart { position: position.map(|text| text.parse().unwrap()), prints_all };
            let mut feed = Feed::open(follower, start, LineFormat::default(), &metrics, &mut out)?;
            while feed.step()?.is_none() {}
            drop(feed);
            let mut batches = vec![String::new()];
            for line in String::from_utf8(out).unwrap().split_inclusive('\n') {
                batches.last_mut().unwrap().push_str(line);
                batches.extend(line.contains("resolved").then(String::new));
            }
            assert_eq!(batches.pop().unwrap(), "");
            Ok(batches)
        })
    }
}

/// Lets a standby catch up, and returns its value of `y`.
fn newest_y(standby: &mut Standby<'_>) -> String {
    standby.catch_up().unwrap();
    let slots = standby.newest().unwrap().cut.slots().iter().map(|slot| (slot.clone(), Epoch(1))).collect();
    read(&Keyspace::of_slots(SEED, slots, LogTime(0)), "GET y")
}

fn position_of(batch: &str) -> &str {
    batch.split('"').nth(3).unwrap()
}

/// Applies a batch to the values of keys, as a consumer would.
fn consume(values: &mut BTreeMap<String, i64>, batch: &str) {
    for line in batch.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap()) {
        match (line["key"].as_str(), line["value"].as_str()) {
            (Some(key), Some(value)) => drop(values.insert(key.to_owned(), value.parse().unwrap())),
            (Some(key), None) => drop(values.remove(key)),
            (None, _) => {}
        }
    }
}

#[test]
fn each_cut_is_the_same_from_any_full_copy_and_the_last_equals_a_restore() {
    for (seed, is_tiered) in [(1, false), (2, true)] {
        let (mut world, random) = (World::with_accounts([0, 150, -150]), &mut Random::new(seed));
        [A, B].into_iter().filter(|_| is_tiered).for_each(|shard| world.tier(shard));
        world.copy(|world| world.transfer((A, "x"), (B, "y"))).unwrap();
        let first = world.fed(None, true).unwrap().remove(0);
        world.transfer((B, "y"), (A, "x"));
        world.segments_by_entry(random);
        world.copy(|world| world.transfer((A, "x"), (B, "y"))).unwrap();
        world.move_slot("z", A, C, |world| world.transfer((B, "y"), (A, "z")));
        world.transfer((C, "z"), (A, "x"));
        world.segments_by_entry(random);

        // This run starts from the first copy. Those below start from the newest that they can.
        let batches = world.fed(Some(position_of(&first)), true).unwrap();
        assert!(batches[0] == first && batches.len() > 20);
        assert_eq!(world.fed_within(0, Some(position_of(&first)), true).unwrap(), batches, "with deferred entries");
        let mut values = BTreeMap::new();
        for (number, batch) in batches.iter().enumerate() {
            consume(&mut values, batch);
            assert_eq!(values.values().sum::<i64>(), 30, "{batch}");
            if number % crate::test_size::sampled_or(15, 5) == seed as usize {
                let (again, mut all) = (world.fed(Some(position_of(batch)), true).unwrap(), BTreeMap::new());
                consume(&mut all, &again[0]);
                assert_eq!((&all, &again[1..]), (&values, &batches[number + 1..]), "seed {seed}, batch {number}");
            }
        }
        let restored = world.restored(None).unwrap();
        assert!(values.iter().all(|(key, value)| read(&restored, &format!("GET {key}")) == value.to_string()));
    }
}

#[test]
fn a_write_that_a_lock_has_refused_stays_refused_after_a_cut() {
    let mut world = World::with_accounts([0; 3]);
    world.copy(|_| ()).unwrap();
    let first = world.fed(None, true).unwrap().remove(0);
    let name = LockName { coordinator: A, term: Term(1), attempt: 1, part: 0 };
    world.txn(B, TxnStep::Lock { lock: 1, name, slots: SlotList::new(&[Slot::of_key(b"y")], &mut Vec::new()) });
    world.segment().unwrap();
    world.write(B, "INCR y");
    world.txn(B, TxnStep::Finish { lock: 1, work: &[] });
    world.segment().unwrap();
    let batches = world.fed(Some(position_of(&first)), false).unwrap();
    assert!(batches.len() == 2 && !batches.concat().contains("key"), "{batches:?}");
}

#[test]
fn a_gap_is_one_batch_and_a_position_that_is_gone_names_the_cure() {
    let mut world = World::with_accounts([0; 3]);
    world.copy(|_| ()).unwrap();
    let first = world.fed(None, true).unwrap().remove(0);
    world.write(B, "DEL y");
    world.write(A, "INCR x");
    world.shards.values_mut().for_each(|shard| (shard.stored, shard.entries) = (shard.last, Vec::new()));
    world.manifest.spans.push(BackupSpan { copies: Vec::new(), until_ms: 0, end_segment: 0 });
    world.copy(|_| ()).unwrap();
    let position = position_of(&first);
    let [batch] = &world.fed(Some(position), false).unwrap()[..] else { panic!("not one batch") };
    assert!(batch.lines().count() == 3 && batch.contains(r#""y","removed""#) && batch.contains(r#""11""#), "{batch}");

    let refusal = |world: &World, position: &str| world.fed(Some(position), false).unwrap_err().to_string();
    assert!(
        refusal(&world, &position.replacen('0', "f", 1)).contains("is of another backup: start over with `--from now`")
    );
    assert!(refusal(&world, &position.replace("-0000000000-", "-0000000009-")).contains("is not in this backup"));
    world.manifest.keep_from(u64::MAX);
    world.manifest.replace(&world.archive).unwrap();
    assert!(refusal(&world, position).contains("is older than the backup's --keep"));
}

#[test]
fn a_follower_ignores_a_manifest_that_is_older_than_the_one_it_has() {
    let mut world = World::with_accounts([0; 3]);
    world.copy(|_| ()).unwrap();
    let older = objects::MANIFESTS.map(|name| world.archive.store().get(name).unwrap().unwrap());
    world.write(B, "INCR y");
    world.segment().unwrap();
    with_workspace(|workspace| {
        let mut skips = Skips::default();
        let metrics = FollowerMetrics::new(Clock::system(), FollowerKind::Standby);
        let mut follower = Follower::new(&world.archive, workspace, &mut skips, STANDBY, &metrics).unwrap();
        for (name, bytes) in objects::MANIFESTS.into_iter().zip(older) {
            world.archive.store().put(name, bytes.to_vec()).unwrap();
        }
        assert!(Manifest::read(&world.archive).unwrap().next_segment < world.manifest.next_segment);
        follower.refresh();
        assert_eq!(follower.manifest().next_segment, world.manifest.next_segment);
    });
}

#[test]
fn a_damaged_segment_ends_a_feed_and_a_standby_keeps_its_cut_until_the_next_full_copy() {
    let mut world = World::with_accounts([0; 3]);
    world.copy(|_| ()).unwrap();
    let (first, archive) = (world.fed(None, true).unwrap().remove(0), world.archive.clone());
    with_workspace(|workspace| {
        let (mut skips, metrics) = (Skips::default(), FollowerMetrics::new(Clock::system(), FollowerKind::Standby));
        let mut standby =
            Standby::new(Follower::new(&archive, workspace, &mut skips, STANDBY, &metrics).unwrap(), &metrics);
        let mut value = || newest_y(&mut standby);
        assert_eq!(value(), "10");
        for _ in 0..3 {
            world.write(B, "INCR y");
            world.segment().unwrap();
        }
        world.machine.flip(&Path::new("/backup").join(world.manifest.segment_name(2)), 30, 4);
        assert_eq!([value(), value()], ["11", "11"]);
        assert!(world.fed(Some(position_of(&first)), false).unwrap_err().to_string().contains("log-"));
        world.copy(|_| ()).unwrap();
        assert_eq!(value(), "13");

        // An object that can be read again needs no full copy.
        world.write(B, "INCR y");
        world.segment().unwrap();
        let newest = Path::new("/backup").join(world.manifest.segment_name(world.manifest.next_segment - 1));
        for expected in ["13", "14"] {
            world.machine.flip(&newest, 30, 4);
            assert_eq!(value(), expected);
        }
        assert!(metrics.text().contains("pontoon_follower_reopens_total 1"));
    });
}

#[test]
fn a_standby_keeps_its_cut_after_an_entry_has_panicked() {
    let mut world = World::with_accounts([0; 3]);
    world.copy(|_| ()).unwrap();
    let archive = world.archive.clone();
    with_workspace(|workspace| {
        let mut skips = Skips::default();
        let metrics = FollowerMetrics::new(Clock::system(), FollowerKind::Standby);
        let mut standby =
            Standby::new(Follower::new(&archive, workspace, &mut skips, STANDBY, &metrics).unwrap(), &metrics);
        standby.catch_up().unwrap();
        let kept = standby.newest().unwrap().mark;

        world.write(B, "SET y bad");
        world.segment().unwrap();
        failpoint::arm(Some("panic:bad"));
        standby.catch_up().unwrap();
        // The entry is half applied, so the standby must not continue even if it could.
        failpoint::arm(None);
        world.write(B, "SET y 12");
        world.segment().unwrap();
        assert_eq!(newest_y(&mut standby), "10");
        assert_eq!(standby.newest().unwrap().mark, kept);
        assert!(matches!(standby.shortfall(), Some(Shortfall::Unread(_))));
    });
}

#[test]
fn a_standby_takes_a_new_backup_of_its_own_cluster_and_that_of_another_only_if_asked() {
    for (rule, cluster, is_taken) in
        [(ClusterRule::First, 1, true), (ClusterRule::First, 2, false), (ClusterRule::Any, 2, true)]
    {
        let mut world = World::with_accounts([0; 3]);
        world.copy(|_| ()).unwrap();
        let archive = world.archive.clone();
        with_workspace(|workspace| {
            let mut skips = Skips::default();
            let metrics = FollowerMetrics::new(Clock::system(), FollowerKind::Standby);
            let settings = FollowSettings { cluster: rule, ..STANDBY };
            let mut standby =
                Standby::new(Follower::new(&archive, workspace, &mut skips, settings, &metrics).unwrap(), &metrics);
            assert_eq!(newest_y(&mut standby), "10");
            assert_eq!(standby.shortfall(), None);

            archive.store().list().unwrap().iter().for_each(|name| archive.store().remove(name).unwrap());
            assert_eq!(newest_y(&mut standby), "10");
            assert!(matches!(standby.shortfall(), Some(Shortfall::Gone(_))));

            world.manifest =
                Manifest { writers: vec![(0, 2)], ..Manifest::new(2, ClusterId(cluster), SEED, Spread::DEFAULT) };
            world.write(B, "SET y new");
            world.copy(|_| ()).unwrap();
            assert_eq!(newest_y(&mut standby), if is_taken { "new" } else { "10" }, "{rule:?}");
            assert_eq!(standby.shortfall().is_none(), is_taken);
            assert_eq!(metrics.text().contains("pontoon_follower_other_cluster 0"), is_taken);
        });
    }
}

#[test]
fn a_standby_follows_a_backup_that_has_continued_from_an_older_state_of_its_store() {
    for later_segments in [1, 9] {
        let mut world = World::with_accounts([0; 3]);
        world.copy(|_| ()).unwrap();
        let mut rolled_back = world.manifest.clone();
        let add_segments = |world: &mut World, count| {
            for _ in 0..count {
                let point = world.restore_point();
                world.segment_at(point).unwrap();
            }
        };
        add_segments(&mut world, 5);
        let archive = world.archive.clone();
        with_workspace(|workspace| {
            let mut skips = Skips::default();
            let metrics = FollowerMetrics::new(Clock::system(), FollowerKind::Standby);
            let follower = Follower::new(&archive, workspace, &mut skips, STANDBY, &metrics).unwrap();
            let mut standby = Standby::new(follower, &metrics);
            assert_eq!(newest_y(&mut standby), "10");

            rolled_back.writers.push((rolled_back.next_segment, 2));
            rolled_back.write_over(&archive, &ManifestVersions::read(&archive).unwrap()).unwrap();
            world.manifest = rolled_back;
            world.write(B, "SET y new");
            add_segments(&mut world, later_segments);
            assert_eq!(newest_y(&mut standby), "new", "after {later_segments} segments");
            assert_eq!(standby.shortfall(), None);
        });
    }
}

#[test]
fn without_the_last_segment_a_feed_waits_and_a_restore_names_the_latest_usable_time() {
    let mut world = World::with_accounts([0; 3]);
    world.copy(|_| ()).unwrap();
    world.write(B, "INCR y");
    world.segment().unwrap();
    let archive = world.archive.clone();
    let store_without_segment = |world: &mut World| {
        world.write(B, "INCR y");
        world.segment().unwrap();
        let name = world.manifest.segment_name(world.manifest.next_segment - 1);
        let bytes = archive.store().get(&name).unwrap().unwrap();
        archive.store().remove(&name).unwrap();
        (name, bytes)
    };
    let mut out = Vec::new();
    with_workspace(|workspace| {
        let mut skips = Skips::default();
        let metrics = FollowerMetrics::new(Clock::system(), FollowerKind::Feed);
        let follower = Follower::new(&archive, workspace, &mut skips, FEED_SETTINGS, &metrics).unwrap();
        let start = FeedStart { position: None, prints_all: false };
        let mut feed = Feed::open(follower, start, LineFormat::default(), &metrics, &mut out).unwrap();
        let (name, bytes) = store_without_segment(&mut world);
        assert!(feed.step().unwrap().is_some());

        let error = world.restored(None).map(drop).unwrap_err().to_string();
        let usable_ms =
            crate::tools::backup::times::moment(error.split_once("--at ").expect(&error).1.trim_end_matches('`'))
                .unwrap();
        assert_eq!(read(&world.restored(Some(usable_ms)).unwrap(), "GET y"), "11");

        archive.store().put(&name, bytes.to_vec()).unwrap();
        assert_eq!(feed.step().unwrap(), None);

        let (name, _) = store_without_segment(&mut world);
        world.copy(|_| ()).unwrap();
        assert!(feed.step().unwrap().is_some(), "a routine full copy proves no loss");
        world.manifest.lost =
            crate::tools::backup::losses::Losses::of(&archive, &world.manifest, |it| it == name).unwrap();
        world.segment().unwrap();
        assert!(feed.step().is_err());
    });
    assert!(String::from_utf8(out).unwrap().contains(r#""12""#));
}
