//! The store on disk against the model. These tests also decide whether a new version of the library may be used.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{env, thread};

use bytes::{Buf, Bytes};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::lsm::{LsmStore, RUNS_MAX, StoreOptions, Stores};
use super::model::ModelStore;
use super::{BLOB_BYTES_MIN, Change, DiskStore, Live, View, part_bytes};
use crate::random::Random;
use crate::storage::disk::Disk;
use crate::storage::error::StorageError;

const FILE_BYTES: u64 = 4 << 10;
/// Keys begin with their generation. This one sorts last, and has the number of the last commit.
const ROOT: &[u8] = b"\xffroot";
const POSITIONS: usize = 400;
/// After this many commits a generation begins, and the last but one is retired.
const GENERATION_COMMITS: u64 = 48;
/// Makes the randomized test a process that writes to the store in this directory until it is killed.
const WRITER: &str = "PONTOON_STORE_WRITER";

fn stores() -> Arc<Stores> {
    Stores::new(StoreOptions { cache_bytes: 1 << 20, open_files: 16, file_bytes: FILE_BYTES, pause_ratio: 0.0 })
}

fn key(generation: u64, position: usize) -> Bytes {
    [&[generation as u8][..], &(position as u16).to_be_bytes()].concat().into()
}

fn value(random: &mut Random, len: usize) -> Option<Bytes> {
    Some((0..len).map(|_| random.next() as u8).collect())
}

fn commit(store: &dyn DiskStore, changes: impl IntoIterator<Item = Change>) -> Result<(), StorageError> {
    store.commit(&mut changes.into_iter().map(Ok))
}

fn settle(store: &dyn DiskStore, live: &Live) -> Result<(), StorageError> {
    for _ in 0..1000 {
        if !store.maintain(live)? {
            return Ok(());
        }
    }
    panic!("compaction does not end");
}

fn live(bytes: u64, oldest_generation: u64) -> Live {
    Live { bytes, is_retired: Arc::new(move |key| u64::from(key[0]) < oldest_generation), is_space_scarce: false }
}

fn files(dir: &Path) -> BTreeSet<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { [path].into() }).collect()
}

fn file_bytes(dir: &Path) -> u64 {
    files(dir).iter().map(|path| path.metadata().unwrap().len()).sum()
}

/// Compares all kinds of reads, except of retired keys. A wrong result panics, and the first error is returned.
fn compare(view: &dyn View, model: &dyn View, live: &Live, random: &mut Random) -> Result<(), StorageError> {
    let is_retired = live.is_retired.clone();
    let wanted = move |key: &[u8]| !is_retired(key);
    let mut keys: Vec<Bytes> = model.range((Unbounded, Unbounded), &wanted).map(|entry| entry.unwrap().0).collect();
    let generations: BTreeSet<u64> = keys.iter().map(|key| key[0].into()).chain([254]).collect();
    keys.extend(
        generations.into_iter().flat_map(|generation| [(); 30].map(|()| key(generation, random.below(POSITIONS)))),
    );
    let mut result = Ok(());
    for key in &keys {
        let expected = model.get(key)?;
        assert!(expected.is_none() || !view.is_surely_absent(key), "{key:?} is not absent");
        if let Ok(found) = view.get_cached(key) {
            assert!(found == expected, "the wrong cached value for {key:?}");
        }
        result = result.and(view.get(key).map(|found| assert!(found == expected, "the wrong value for {key:?}")));
    }
    let mut bound = || [Included, Excluded][random.below(2)](&keys[random.below(keys.len())][..]);
    for bounds in [(Unbounded, Unbounded), (bound(), bound()), (bound(), Unbounded), (Unbounded, bound())] {
        let mut expected = model.range(bounds, &wanted).map(Result::unwrap);
        let mut ended = Ok(());
        for entry in view.range(bounds, &wanted) {
            assert!(ended.is_ok(), "an entry follows an error in {bounds:?}");
            ended = entry.map(|entry| assert!(Some(entry) == expected.next(), "a wrong entry in {bounds:?}"));
        }
        assert!(ended.is_err() || expected.next().is_none(), "an entry is missing in {bounds:?}");
        result = result.and(ended);
    }
    result
}

/// A sequence of commits that depends only on its seed, so that two processes can continue each other's work.
struct History {
    seed: u64,
    commits: u64,
    model: ModelStore,
}

impl History {
    fn new(seed: u64) -> Self {
        Self { seed, commits: 0, model: ModelStore::default() }
    }

    fn next(&self) -> Vec<Change> {
        let number = self.commits + 1;
        let mut random = Random::new(Random::new(self.seed ^ number).next());
        let newest = number / GENERATION_COMMITS;
        let mut keys = BTreeSet::new();
        for _ in 0..[1, 10, 100][random.below(3)] {
            keys.insert(key(newest.saturating_sub(random.next() % 2), random.below(POSITIONS)));
        }
        let change = |key| match random.below(40) {
            0..8 => (key, None),
            8 => (key, Some(Bytes::new())),
            9..12 => (key, {
                let len = BLOB_BYTES_MIN - 1 + random.below(3);
                value(&mut random, len)
            }),
            len => (key, value(&mut random, 8 * len)),
        };
        let root = (Bytes::from_static(ROOT), Some(Bytes::copy_from_slice(&number.to_be_bytes())));
        keys.into_iter().map(change).chain([root]).collect()
    }

    fn advance(&mut self) {
        commit(&self.model, self.next()).unwrap();
        self.commits += 1;
        settle(&self.model, &self.live()).unwrap();
    }

    fn commit_to(&mut self, store: &dyn DiskStore) -> Result<(), StorageError> {
        commit(store, self.next()).map(|()| self.advance())
    }

    /// Advances to the last commit that the store has.
    fn follow(&mut self, store: &dyn DiskStore) {
        let stored = store.view().get(ROOT).unwrap().map_or(0, |mut root| root.get_u64());
        assert!(stored >= self.commits, "commit {} is lost", self.commits);
        (self.commits..stored).for_each(|_| self.advance());
    }

    fn live(&self) -> Live {
        live(self.model.view().usage().bytes, (self.commits / GENERATION_COMMITS).saturating_sub(1))
    }

    fn compare(&self, store: &dyn DiskStore, random: &mut Random) -> Result<(), StorageError> {
        compare(&*store.view(), &*self.model.view(), &self.live(), random)
    }
}

#[test]
fn every_result_is_that_of_the_model_or_an_error() {
    let seed = crate::test_size::seed();
    let (mut history, mut random) = (History::new(seed), Random::new(seed));
    if let Some(dir) = env::var_os(WRITER) {
        write_until_killed(Path::new(&dir), history);
    }
    let temporary = tempfile::tempdir().unwrap();
    let (dir, stores) = (&temporary.path().join("store"), stores());
    drop(stores.create(dir).unwrap());
    for _ in 0..crate::test_size::sampled_or(4, 8) {
        kill_a_writer(dir, &mut history, &mut random);
        let store = stores.open(dir).unwrap();
        history.follow(&store);
        history.compare(&store, &mut random).unwrap();
        write_under_old_views(&store, &mut history, &mut random);
        drop(store);

        let left = files(dir);
        drop(stores.open(dir).unwrap());
        assert_eq!(files(dir), left, "nothing is left for a start to remove");
        for kind in ["current", "v", "tables/", "blobs/"] {
            let is_of_kind = |path: &&PathBuf| path.strip_prefix(dir).unwrap().to_str().unwrap().starts_with(kind);
            let paths: Vec<_> = left.iter().filter(is_of_kind).collect();
            for _ in 0..paths.len().min(4) {
                let path = paths[random.below(paths.len())];
                // The end of a table has the most structure.
                let len = path.metadata().unwrap().len() as usize;
                let within = [len, len.min(1500)][random.below(2)];
                let bit = 8 * len - 1 - random.below(8 * within);
                flip_in_a_copy(dir, path, bit, &history, &mut random);
            }
        }
    }
}

fn write_under_old_views(store: &LsmStore, history: &mut History, random: &mut Random) {
    let mut views = Vec::new();
    for _ in 0..12 {
        history.commit_to(store).unwrap();
        match random.below(4) {
            0 => settle(store, &history.live()).unwrap(),
            1 => drop(store.maintain(&history.live()).unwrap()),
            2 => views.push((store.view(), history.model.view(), history.live())),
            _ => {
                let mut changes: Vec<_> = history.next().into_iter().map(Ok).collect();
                changes.insert(random.below(changes.len() + 1), Err(StorageError::refused(0, "cancelled")));
                assert!(matches!(store.commit(&mut changes.into_iter()), Err(StorageError::Refused { .. })));
            }
        }
    }
    history.compare(store, random).unwrap();
    for (view, model, live) in views {
        compare(&*view, &*model, &live, random).unwrap();
    }
}

fn kill_a_writer(dir: &Path, history: &mut History, random: &mut Random) {
    let mut writer = Command::new(env::current_exe().unwrap())
        .args(["store::tests::every_result_is_that_of_the_model_or_an_error", "--nocapture"])
        .envs([(WRITER, dir.to_str().unwrap()), ("PONTOON_SEED", &history.seed.to_string())])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(writer.stdout.take().unwrap()).lines();
    let mut acknowledged = lines.filter(|line| line.as_ref().unwrap() == "committed");
    acknowledged.by_ref().take(1 + random.below(20)).for_each(|_| history.advance());
    // Picks the instant of the crash.
    thread::sleep(Duration::from_micros(random.next() % 10_000));
    writer.kill().unwrap();
    acknowledged.for_each(|_| history.advance());
    assert_eq!(writer.wait().unwrap().code(), None, "the writer ended by itself");
}

/// Commits and compacts concurrently, while a changing limit on the size of files makes writes fail.
fn write_until_killed(dir: &Path, mut history: History) -> ! {
    // SAFETY: ignoring a signal installs no handler.
    unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) };
    let unlimited = getrlimit(Resource::Fsize);
    let store = Arc::new(stores().open(dir).unwrap());
    history.follow(&*store);
    let mut random = Random::new(history.seed ^ history.commits);
    let is_too_large =
        |error| matches!(error, StorageError::Io { source, .. } if source.raw_os_error() == Some(libc::EFBIG));
    let (compact, requests) = mpsc::sync_channel(1);
    let compacted = store.clone();
    thread::spawn(move || {
        requests.iter().for_each(|live| assert!(settle(&*compacted, &live).err().is_none_or(is_too_large)))
    });
    loop {
        let limited = Rlimit { current: Some(random.next() % (2 * FILE_BYTES)), ..unlimited };
        setrlimit(Resource::Fsize, if random.below(3) == 0 { limited } else { unlimited }).unwrap();
        match history.commit_to(&*store) {
            Ok(()) => println!("\ncommitted"),
            Err(error) => {
                assert!(is_too_large(error.clone()), "{error}");
                history.compare(&*store, &mut random).unwrap();
            }
        }
        compact.send(history.live()).unwrap();
    }
}

/// Opens, reads, compacts and reads again. Returns whether the damage was noticed.
fn flip_in_a_copy(dir: &Path, damaged: &Path, bit: usize, history: &History, random: &mut Random) -> bool {
    let copy = tempfile::tempdir().unwrap();
    ["tables", "blobs"].iter().for_each(|folder| fs::create_dir(copy.path().join(folder)).unwrap());
    for path in files(dir) {
        let target = copy.path().join(path.strip_prefix(dir).unwrap());
        if path == damaged {
            let mut content = fs::read(path).unwrap();
            content[bit / 8] ^= 1 << (bit % 8);
            fs::write(target, content).unwrap();
        } else {
            fs::hard_link(path, target).unwrap();
        }
    }
    // Files as large as the store save syncs.
    let options = StoreOptions { file_bytes: file_bytes(dir) / 8, pause_ratio: 0.0, ..StoreOptions::default() };
    let result = Stores::new(options).open(copy.path()).and_then(|store| {
        let read = history.compare(&store, random);
        let compacted = settle(&store, &Live { bytes: 0, ..history.live() });
        read.and(compacted).and(history.compare(&store, random))
    });
    match result {
        Ok(()) => false,
        Err(StorageError::Damaged { .. } | StorageError::Missing { .. }) => true,
        Err(error) => panic!("bit {bit} of {}: not reported as corruption: {error}", damaged.display()),
    }
}

/// A store with a few runs and blob files, closed.
fn small_store(dir: &Path) -> History {
    let (store, mut history) = (stores().create(dir).unwrap(), History::new(1));
    while history.commits < 3 || files(&dir.join("blobs")).is_empty() {
        history.commit_to(&store).unwrap();
    }
    history
}

#[test]
fn no_byte_of_the_manifest_is_trusted() {
    let dir = tempfile::tempdir().unwrap();
    let history = small_store(dir.path());
    let manifest = dir.path().join(format!("v{}", history.commits));
    let is_noticed = |at: &usize| flip_in_a_copy(dir.path(), &manifest, 8 * at + 2, &history, &mut Random::new(1));
    let len = manifest.metadata().unwrap().len() as usize;
    assert_eq!((0..len).filter(is_noticed).count(), len);
}

#[test]
fn a_wrong_list_of_blob_files_is_an_error_instead_of_a_panic() {
    let dir = tempfile::tempdir().unwrap();
    let history = small_store(dir.path());
    let tree = lsm_tree::Config::new(dir.path(), Default::default(), Default::default());
    let version =
        lsm_tree::AbstractTree::current_version(&tree.with_kv_separation(Some(Default::default())).open().unwrap());
    let (path, list) =
        version.iter_tables().find_map(|table| Some((&table.path, table.regions.linked_blob_files?))).unwrap();
    // The count, and the ID of the first file.
    for bit in [0, 31, 32 + 20] {
        assert!(flip_in_a_copy(dir.path(), path, 8 * *list.offset() as usize + bit, &history, &mut Random::new(1)));
    }
}

#[test]
fn a_store_with_a_missing_file_neither_opens_nor_starts_empty() {
    let temporary = tempfile::tempdir().unwrap();
    let (dir, aside) = (temporary.path().join("store"), temporary.path().join("aside"));
    let history = small_store(&dir);
    for path in files(&dir).into_iter().chain([dir.join("blobs")]) {
        Disk::system().rename(&path, &aside).unwrap();
        assert!(matches!(stores().open(&dir), Err(StorageError::Missing { .. } | StorageError::Damaged { .. })));
        assert!(matches!(stores().create(&dir), Err(StorageError::Foreign { .. })));
        Disk::system().rename(&aside, &path).unwrap();
    }
    history.compare(&stores().open(&dir).unwrap(), &mut Random::new(1)).unwrap();
}

#[test]
fn a_commit_that_may_have_reached_the_disk_ends_all_writes() {
    let dir = tempfile::tempdir().unwrap();
    let mut history = small_store(dir.path());
    let store = stores().open(dir.path()).unwrap();
    // The state after a failed sync of the directory: `current` names a manifest that the tree in memory does not know.
    commit(&stores().open(dir.path()).unwrap(), history.next()).unwrap();
    assert!(history.commit_to(&store).is_err(), "its table exists already");
    assert!(history.commit_to(&store).is_err() && store.maintain(&history.live()).is_err());
    history.compare(&store, &mut Random::new(1)).unwrap();
    drop(store);
    history.advance();
    history.compare(&stores().open(dir.path()).unwrap(), &mut Random::new(1)).unwrap();
}

#[test]
fn a_view_keeps_its_own_files_and_its_directory() {
    let dir = tempfile::tempdir().unwrap();
    let (stores, mut history) = (stores(), small_store(dir.path()));
    let store = stores.open(dir.path()).unwrap();
    let (view, model, its_files) = (store.view(), history.model.view(), files(dir.path()));
    for _ in 0..20 {
        history.commit_to(&store).unwrap();
        settle(&store, &history.live()).unwrap();
    }
    drop(store);
    assert!(matches!(stores.open(dir.path()), Err(StorageError::Foreign { .. })));
    compare(&*view, &*model, &live(0, 0), &mut Random::new(1)).unwrap();

    let held = files(dir.path());
    drop(view);
    drop(stores.open(dir.path()).unwrap());
    let freed = &held - &files(dir.path());
    assert!(!freed.is_empty() && freed.is_subset(&its_files), "{freed:?}");
}

#[test]
fn absence_is_known_from_cached_filters_alone() {
    let dir = tempfile::tempdir().unwrap();
    let store = stores().create(dir.path()).unwrap();
    commit(&store, (0..=1000).map(|half| (key(0, 2 * half), Some(Bytes::new())))).unwrap();
    let known =
        |store: &LsmStore| (0..1000).filter(|half| store.view().is_surely_absent(&key(0, 2 * half + 1))).count();
    assert!(known(&store) > 970);
    drop(store);

    let store = stores().open(dir.path()).unwrap();
    assert_eq!(known(&store), 0, "neither opening nor asking reads a filter");
    settle(&store, &live(u64::MAX, 0)).unwrap();
    assert!(known(&store) > 970);
}

#[test]
fn a_cached_read_uses_the_page_cache_but_opens_no_file() {
    // On some file systems, such as tmpfs, every cached read must miss.
    let probe = tempfile::tempfile().unwrap();
    rustix::io::write(&probe, b"x").unwrap();
    let is_supported = crate::storage::disk::read_cached(&probe, 0, 1).is_some();
    let expected = |value| if is_supported { Ok(value) } else { Err(super::NotCached) };
    let dir = tempfile::tempdir().unwrap();
    let options = StoreOptions { cache_bytes: 0, ..StoreOptions::default() };
    let random = &mut Random::new(1);
    let sizes = [100, BLOB_BYTES_MIN - 1, BLOB_BYTES_MIN];
    let written = Vec::from_iter((0..3000).map(|half| (key(0, 2 * half), value(random, sizes[half % 3]))));
    commit(&Stores::new(options).create(dir.path()).unwrap(), written.clone()).unwrap();

    let store = Stores::new(options).open(dir.path()).unwrap();
    let view = store.view();
    let in_blob = &written[2].0;
    assert_eq!(view.get_cached(in_blob), Err(super::NotCached));
    view.get(in_blob).unwrap();
    for (half, (present, value)) in written.into_iter().enumerate().skip(1) {
        assert_eq!(view.get_cached(&present), expected(value));
        assert_eq!(view.get_cached(&key(0, 2 * half - 1)), expected(None));
    }
}

#[test]
fn retired_generations_free_their_space_without_further_writes() {
    let (dir, mut random) = (tempfile::tempdir().unwrap(), Random::new(1));
    let store = stores().create(dir.path()).unwrap();
    // Every blob file has parts of all generations.
    let keys = |position| (0..3).map(move |generation| key(generation, position));
    for position in 0..20 {
        commit(&store, keys(position).map(|key| (key, value(&mut random, [1000, 2100][position % 2])))).unwrap();
    }
    let generation_bytes = 10 * 3100;
    for left in [3, 1, 0] {
        settle(&store, &live(left * generation_bytes, 3 - left)).unwrap();
        let bytes = file_bytes(dir.path());
        assert!((left * generation_bytes..left * generation_bytes * 3 / 2 + 1000).contains(&bytes), "{left}: {bytes}");
    }
}

#[test]
fn on_a_nearly_full_disk_a_little_garbage_is_removed_once() {
    let (dir, mut random) = (tempfile::tempdir().unwrap(), Random::new(1));
    let store = stores().create(dir.path()).unwrap();
    for generation in 0..5 {
        commit(&store, (0..100).map(|position| (key(generation, position), value(&mut random, 1000)))).unwrap();
    }
    settle(&store, &live(400_000, 1)).unwrap();
    let before = store.view().usage().bytes;
    assert!(before > 500_000, "{before}");
    settle(&store, &Live { is_space_scarce: true, ..live(400_000, 1) }).unwrap();
    assert!(store.view().usage().bytes < before * 85 / 100);
}

#[test]
fn large_values_are_skipped_and_deleted_without_reading_them() {
    let (dir, mut random) = (tempfile::tempdir().unwrap(), Random::new(1));
    let store = stores().create(dir.path()).unwrap();
    commit(&store, (0..20).map(|position| (key(0, position), value(&mut random, [10, 5000][position % 2])))).unwrap();
    let blobs = dir.path().join("blobs");
    files(&blobs).iter().for_each(|path| fs::write(path, "").unwrap());
    assert!(store.view().get(&key(0, 1)).is_err());
    assert_eq!(store.view().range((Unbounded, Unbounded), &|key| key[2] % 2 == 0).map(Result::unwrap).count(), 10);

    commit(&store, (0..20).map(|position| (key(0, position), None))).unwrap();
    settle(&store, &live(0, 0)).unwrap();
    assert_eq!(files(&blobs), [].into());
}

#[test]
fn a_trickle_of_large_values_adds_no_file_per_commit() {
    let (dir, mut random) = (tempfile::tempdir().unwrap(), Random::new(1));
    let store = Stores::new(StoreOptions::default()).create(dir.path()).unwrap();
    for number in 0..40 {
        let large = value(&mut random, 10_000).unwrap();
        let parts = large.chunks(part_bytes(large.len(), 0)).zip(0..);
        let key = |part: usize| key(0, number * 7 % 40 * 10 + part);
        let root = (Bytes::from_static(ROOT), value(&mut random, 8));
        commit(&store, parts.map(|(bytes, part)| (key(part), Some(large.slice_ref(bytes)))).chain([root])).unwrap();
        settle(&store, &live(10_000 * (number as u64 + 1), 0)).unwrap();
        assert!(files(dir.path()).len() < 16, "{:?}", files(dir.path()));
    }
}

#[test]
fn commits_are_refused_until_compaction_catches_up() {
    let dir = tempfile::tempdir().unwrap();
    let store = stores().create(dir.path()).unwrap();
    let write = || commit(&store, [(key(0, 0), Some(Bytes::new()))]);
    (0..RUNS_MAX).for_each(|_| write().unwrap());
    assert_eq!(store.view().usage().runs, RUNS_MAX);
    assert!(write().unwrap_err().to_string().ends_with("compaction is too far behind"));
    settle(&store, &live(3, 0)).unwrap();
    write().unwrap();
}

#[test]
fn a_filter_needs_no_room_in_a_partition_of_the_cache_and_reads_need_no_filter() {
    for (cache_bytes, has_filter) in [(16 << 10, true), (1 << 10, false)] {
        let dir = tempfile::tempdir().unwrap();
        let store = Stores::new(StoreOptions { cache_bytes, ..StoreOptions::default() }).create(dir.path()).unwrap();
        commit(&store, (0..5000).map(|half| (key(0, 2 * half), Some("v".into())))).unwrap();
        let view = store.view();
        assert_eq!((0..100).any(|position| view.is_surely_absent(&key(0, position))), has_filter);
        assert!((0..100).all(|position| view.get(&key(0, position)).unwrap().is_some() == (position % 2 == 0)));
    }
}

#[test]
fn the_blobs_of_half_empty_files_are_moved() {
    let (dir, random) = (tempfile::tempdir().unwrap(), &mut Random::new(1));
    let (store, model) = (stores().create(dir.path()).unwrap(), ModelStore::default());
    let written = Vec::from_iter((0..POSITIONS).map(|position| (key(0, position), value(random, BLOB_BYTES_MIN))));
    for store in [&store as &dyn DiskStore, &model] {
        commit(store, written.clone()).unwrap();
        commit(store, (0..POSITIONS).step_by(2).map(|position| (key(0, position), None))).unwrap();
    }
    let (old, live) = (files(&dir.path().join("blobs")), live((POSITIONS / 2 * BLOB_BYTES_MIN) as u64, 0));
    assert!(store.maintain(&live).unwrap() && store.maintain(&live).unwrap());
    assert!(files(dir.path()).is_disjoint(&old));
    compare(&*store.view(), &*model.view(), &live, random).unwrap();
}

#[test]
fn the_files_of_other_programs_are_neither_damage_nor_removed() {
    let dir = tempfile::tempdir().unwrap();
    small_store(dir.path());
    for round in 1..=2 {
        fs::create_dir(dir.path().join("tables/@eaDir")).unwrap();
        for name in ["version", "tables/@eaDir/a", "tables/Thumbs.db", "blobs/Thumbs.db", "blobs/0.bak", "blobs/00"] {
            fs::write(dir.path().join(name), "theirs").unwrap();
        }
        assert!(stores().open(dir.path()).unwrap().view().get(ROOT).unwrap().is_some());
        assert_eq!(files(&dir.path().join("foreign")).len(), 6 * round);
    }
}
