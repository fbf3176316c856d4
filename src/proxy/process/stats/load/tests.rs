//! Loads that are known, and what reports say of them.

use super::hot_keys::SAMPLE_ONE_IN;
use super::*;
use crate::net::Clock;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::reports::measures::{BUCKETS_US, HotKey};
use crate::proxy::clients::{Outbox, Session};
use crate::proxy::frontend::Frontend;
use crate::proxy::frontend::scripted::{Scripted, parts};
use crate::proxy::process::ids::ClientId;
use crate::proxy::process::limits::WorkerLimits;
use crate::proxy::process::stats::metrics::rows::WorkerStats;
use crate::proxy::process::stats::server_stats::ServerStats;
use crate::random::Random;
use crate::topology::{Database, LogTime, ShardsFile};

/// One worker, and its meter.
struct Metered {
    side: Frontend<Scripted>,
    meter: LoadMeter,
}

impl Metered {
    fn new() -> Self {
        let (settings, shared) = parts(WorkerLimits::default());
        let meter = LoadMeter::new("p".into(), "1".into(), shared.process.clone(), shared.server_state.clone());
        Self { side: Frontend::new(settings, shared, meter.looked), meter }
    }

    fn with_users(users: &str) -> Self {
        let text =
            format!("version = 1\nshard = [{{ name = 'a', kind = 'redis', servers = ['h:1'] }}]\nuser = [{users}]");
        let mut it = Self::new();
        it.side.follow_users(1, crate::topology::Level::NEWEST, || {
            Some(ShardsFile::parse(&text, "f").unwrap().users().clone())
        });
        it
    }

    fn connect(&mut self) -> ClientId {
        let id = self.side.core().env.stats().connections_taken.get() + 1;
        self.side.client_opened(Session::new(id, ReadLevel::Session, self.side.core().env.now()), None, None)
    }

    /// Sends requests that are separated by `;`.
    fn send(&mut self, client: ClientId, requests: &str) {
        self.side.client_data(client, format!("{}\r\n", requests.replace(';', "\r\n")).as_bytes());
    }

    /// Answers all that has reached a shard; returns what a client reads.
    fn answer(&mut self, client: ClientId, reply: &str) -> String {
        for request in self.side.with_backend(|backend, _| std::mem::take(&mut backend.enqueued)) {
            self.side.core().note_if_slow(self.side.backend(), request, reply.len(), |request| request.body().into());
            self.side.receive_answer(request, format!("{reply}\r\n").as_bytes());
        }
        let bytes = self.side.client_output(client).and_then(Outbox::contiguous).unwrap_or_default().to_vec();
        self.side.client_sent(client, bytes.len());
        String::from_utf8(bytes).unwrap()
    }

    fn ask(&mut self, client: ClientId, requests: &str) -> String {
        self.send(client, requests);
        self.answer(client, "+OK")
    }

    fn pass(&mut self, ms: u64) {
        self.side.tick(self.side.core().env.now() + Duration::from_millis(ms), LogTime(1));
        self.side.run_deferred();
    }

    /// Lets the second end.
    fn look(&mut self) -> Option<LoadReport> {
        self.side.tick(self.meter.looked + LOOK_EVERY, LogTime(1));
        self.meter.look(self.side.core().env.now())
    }
}

#[test]
fn a_report_tells_of_one_second_and_an_idle_process_says_so_once() {
    let mut it = Metered::new();
    assert!(it.look().unwrap().is_at_rest() && it.look().is_none());
    let client = it.connect();
    assert_eq!(it.look().map(|report| (report.clients, report.is_at_rest(), report.number)), Some((1, true, 2)));

    it.send(client, "PING;GET a;GET b;BLPOP c 0");
    it.pass(2);
    it.answer(client, "$-1");
    it.pass(0);
    let aborted = "-EXECABORT Transaction discarded because of: MISCONF full";
    for reply in ["-TIMEOUT late", "-WRONGTYPE no", "-OOM full", "-OOMPH made up", aborted] {
        it.send(client, "SET a 1");
        it.answer(client, reply);
    }
    let report = it.look().unwrap();
    assert_eq!(report.all, Tally { requests: 9, failed: 3, latencies: vec![5, 0, 0, 0, 0, 2] });
    assert_eq!(report.commands["set"], Tally { requests: 5, failed: 3, latencies: vec![5] });
    assert_eq!(report.commands["blpop"], Tally { requests: 1, ..Tally::default() });
    assert_eq!(report.failures.keys().collect::<Vec<_>>(), ["MISCONF", "OOM", "TIMEOUT"]);
    assert_eq!((report.span_ms, report.users.len()), (1000, 0));
    assert!(it.look().unwrap().is_at_rest() && it.look().is_none());
}

#[test]
fn users_are_counted_and_what_their_requests_are_held_for_is_told() {
    let mut it = Metered::with_users(
        "{ name = 'default', rules = 'on nopass ~* &* +@all' }, \
         { name = 'shop', rules = 'on nopass ~shop:* +get +info', requests_per_second = 4 }",
    );
    let (admin, shop) = (it.connect(), it.connect());
    it.ask(shop, "AUTH shop x;GET shop:1;GET shop:2");
    (0..3).for_each(|_| it.pass(20));
    it.answer(shop, "+OK");
    it.side.pause(it.side.core().env.now() + Duration::from_millis(300), true);
    it.send(admin, "SET held secret");
    (0..15).for_each(|_| it.pass(20));
    it.pass(30);
    it.answer(admin, "+OK");
    let report = it.look().unwrap();
    assert_eq!(report.users, [("default".to_owned(), 1), ("shop".to_owned(), 3)].into());
    let told = |it: &SlowReport| {
        format!("{} {} {} ms: {}", it.command, it.key.as_ref().unwrap(), it.took_us / 1000, it.waited_for)
    };
    let expected = [
        "set held 30 ms: its shard's log and disks",
        "set held 300 ms: the end of CLIENT PAUSE",
        "get shop:2 60 ms: its user's rate",
    ];
    assert_eq!(report.slow.iter().map(told).collect::<Vec<_>>(), expected);
    assert!(!serde_json::to_string(&report).unwrap().contains("secret"));

    (0..100).for_each(|_| drop(it.ask(admin, &["GET a,b=c"; 10].join(";"))));
    it.look();
    assert!(it.ask(admin, "INFO hotkeys").contains(r",writes_per_second=0,db=0,key=a\x2cb\x3dc"));
    assert!(!it.ask(admin, "INFO everything").contains("hotkey"));
    assert_eq!(it.ask(shop, "INFO hotkeys"), "$11\r\n# Hotkeys\r\n\r\n");
    assert!(it.ask(admin, "INFO latencystats").contains("latency_percentiles_usec_set:p50=24576.000,p99="));
    it.ask(admin, "SLOWLOG RESET");
    assert_eq!(it.look().unwrap().slow, []);
}

#[test]
fn keys_that_are_asked_for_in_turn_are_all_sampled() {
    let mut it = Metered::new();
    let client = it.connect();
    (0..200).for_each(|_| drop(it.ask(client, &["GET a;SET b 1;PING;MGET {c}1 {c}2"; 16].join(";"))));
    let mut hot = it.look().unwrap().hot_keys;
    hot.sort_by(|a, b| a.key.cmp(&b.key));
    let is_near = |rate| (1600..4800).contains(&rate);
    let told = hot.iter().map(|it| (&*it.key, is_near(it.reads_per_second), is_near(it.writes_per_second)));
    let expected = [("a", true, false), ("b", false, true), ("{c}1", true, false), ("{c}2", true, false)];
    assert_eq!(told.collect::<Vec<_>>(), expected);
    assert_eq!(it.look().unwrap().hot_keys, []);
}

/// Workers that get samples as they are told.
struct Sampled {
    workers: [WorkerStats; 3],
    hot_keys: HotKeys,
    random: Random,
}

impl Sampled {
    fn new(seed: u64) -> Self {
        Self { workers: Default::default(), hot_keys: HotKeys::default(), random: Random::new(seed) }
    }

    /// A second with so many requests.
    fn second(&mut self, requests: u64, mut key: impl FnMut(&mut Random) -> usize) -> Vec<HotKey> {
        for _ in 0..requests / SAMPLE_ONE_IN {
            let key = key(&mut self.random).to_string();
            self.workers[self.random.below(3)].samples.count(Database::FIRST, [(key.as_bytes(), false)].into_iter());
        }
        self.hot_keys.look(self.workers.iter().map(|worker| &worker.samples), 1000)
    }
}

#[test]
fn the_ten_hottest_keys_of_a_zipf_load_are_found_with_their_rates() {
    const REQUESTS: u64 = 200_000;
    let weights = (1..=100_000).map(|rank| f64::from(rank).powf(-0.99));
    let up_to: Vec<f64> = weights.scan(0.0, |sum, weight| Some(*sum + weight).inspect(|it| *sum = *it)).collect();
    let total = up_to[up_to.len() - 1];
    let zipf = |random: &mut Random| {
        let drawn = random.next() as f64 / u64::MAX as f64 * total;
        1 + up_to.partition_point(|sum| *sum < drawn)
    };
    for seed in 0..5 {
        let mut it = Sampled::new(seed);
        for second in 1..=10 {
            let hot = it.second(REQUESTS, zipf);
            let (among, error_max) = if second < 5 { (32, 0.7) } else { (15, 0.35) };
            for rank in 1..=10 {
                let found = hot.iter().take(among).find(|hot| hot.key == rank.to_string());
                let rate = REQUESTS as f64 * f64::from(rank).powf(-0.99) / total;
                let error = found.map(|hot| (hot.reads_per_second as f64 / rate - 1.0).abs());
                assert!(error.is_some_and(|it| it < error_max), "seed {seed}, second {second}, key {rank}: {error:?}");
            }
        }
    }
}

#[test]
fn a_key_comes_and_goes_within_a_second_and_an_even_load_has_no_hot_keys() {
    let mut it = Sampled::new(1);
    let even = |random: &mut Random| 1 + random.below(1_000_000);
    for share in [0, 0, 50, 50, 50, 5, 5, 50, 0, 0] {
        let hot = it.second(100_000, |random| if random.below(100) < share { 0 } else { even(random) });
        let rates: Vec<u64> = hot.iter().map(|hot| hot.reads_per_second).collect();
        let is_right = |rate: &u64| rate.abs_diff(share as u64 * 1000) < share as u64 * 300;
        assert!(rates.len() == share.min(1) && rates.iter().all(is_right), "{share}%: {rates:?}");
    }
}

#[test]
fn of_a_thousand_shards_those_that_fail_are_told_and_then_the_busiest() {
    let stats = Arc::new(WorkerStats::default());
    let name = |number: u64| ShardName::new(&format!("{number:x>64}"));
    for number in 0..1000 {
        let shard = stats.add_shard(name(number));
        let reads = shard.latencies(CommandClass::Read, Outcome::Ok);
        BUCKETS_US.iter().for_each(|us| reads.record(Duration::from_micros(*us)));
        (0..number / 100).for_each(|_| reads.record(Duration::from_micros(1)));
        shard.latencies(CommandClass::Blocking, Outcome::Ok).record(Duration::from_secs(60));
        shard.failed.add(u64::from(number == 7));
    }
    let process = Arc::new(Process::new(vec![stats], ServerStats::default(), Clock::system()));
    let mut meter = LoadMeter::new("p".into(), "1".into(), process, Arc::default());
    let report = meter.look(meter.looked + LOOK_EVERY).unwrap();
    assert_eq!(report.shards[&name(7)], Tally { requests: 17, failed: 1, latencies: vec![1; 16] });
    assert!(report.shards.len() == SHARDS_MAX && (800..1000).all(|number| report.shards.contains_key(&name(number))));
    assert!(report.frame().unwrap().len() < LoadReport::BYTES_MAX / 4);
    assert!(meter.look(meter.looked + LOOK_EVERY).unwrap().is_at_rest());
}
