//! A disaster drill: a cluster with a continuous backup in an object store, and the faults that a takeover or a way back may meet.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::process::Command;
use std::time::{Duration, Instant};

use pontoon::random::Random;
use pontoon::topology::{SLOT_COUNT, Slot};

use super::s3::{FakeS3, Response};
use super::{Cluster, Process, await_text, free_ports, metrics, pontoon, printed, setting, until_true};

pub const URL: &str = "s3://bucket/drill";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    SlowStore,
    FailingStore,
    /// Only followers get errors.
    UnreadableStore,
    /// Followers get no responses.
    SilentStore,
    /// Followers read a copy of the bucket that receives nothing more.
    LaggingStore,
    EmptiedStore,
    /// Another cluster's backup replaces this one.
    ReplacedStore,
    /// The second shard's only node is killed.
    ShardDown,
    /// The backup is killed, and started again.
    BackupKilled,
    /// The store and the shard work again. Lost objects stay lost.
    Repair,
}

pub const STORE_FAULTS: [Fault; 7] = [
    Fault::SlowStore,
    Fault::FailingStore,
    Fault::UnreadableStore,
    Fault::EmptiedStore,
    Fault::ReplacedStore,
    Fault::SilentStore,
    Fault::LaggingStore,
];
const OTHER_FAULTS: [Fault; 5] =
    [Fault::ShardDown, Fault::BackupKilled, Fault::BackupKilled, Fault::Repair, Fault::Repair];

pub struct Drill {
    pub cluster: Cluster,
    pub bucket: FakeS3,
    pub backup: Process,
    /// Where the follower serves its metrics.
    pub admin: String,
    /// The keys that were written, each with the time by which it had been acknowledged.
    written: Vec<(String, Instant)>,
    /// How many of them the follower has reported to have.
    followed: usize,
    /// The faults that still keep a step from succeeding.
    lasting: Vec<Fault>,
}

/// Runs a drill for each of `PONTOON_RUNS` seeds from `PONTOON_SEED` on.
pub fn for_seeds(default_runs: u64, drill: impl Fn(&mut Random)) {
    let first: u64 = setting("PONTOON_SEED").unwrap_or(1);
    for seed in first..first + setting("PONTOON_RUNS").unwrap_or(default_runs) {
        println!("PONTOON_SEED={seed} PONTOON_RUNS=1");
        drill(&mut Random::new(seed));
    }
}

/// A command with the files of this cluster. Its access key is its first word, so that faults can tell processes apart.
fn command(bucket: &FakeS3, cluster: &Cluster, args: &[&str]) -> Command {
    let mut command = pontoon();
    command.env_clear().envs(std::env::vars().filter(|(name, _)| name == "PONTOON_PLANTED"));
    command.env("HOME", cluster.dir.path()).env("AWS_ENDPOINT_URL", &bucket.endpoint);
    command.env("AWS_ACCESS_KEY_ID", args[0]).env("AWS_SECRET_ACCESS_KEY", "secret").env("AWS_REGION", "here");
    command.current_dir(&cluster.dir).args(args);
    command
}

/// Starts such a command. `cluster.log` has its output under its first word.
fn spawn(bucket: &FakeS3, cluster: &Cluster, args: &[&str]) -> Process {
    let log = OpenOptions::new().create(true).append(true).open(cluster.data(&format!("{}.log", args[0]))).unwrap();
    Process::spawn(command(bucket, cluster, args).stdout(log.try_clone().unwrap()).stderr(log))
}

fn spawn_backup(bucket: &FakeS3, cluster: &Cluster) -> Process {
    spawn(bucket, cluster, &["backup", URL, "--follow", "--every", "300ms"])
}

fn backup_of_another_cluster() -> BTreeMap<String, Vec<u8>> {
    let bucket = FakeS3::start(|_| None);
    let other = Cluster::start(1, &[&[1]], &[]);
    redis::cmd("SET").arg("foreign").arg(1).exec(&mut other.connect()).unwrap();
    let output = command(&bucket, &other, &["backup", URL]).output().unwrap();
    assert!(output.status.success(), "{}", printed(&output));
    other.end();
    std::mem::take(&mut bucket.state().objects)
}

impl Drill {
    /// Returns once the backup has its full copy.
    pub fn start() -> Self {
        let cluster = Cluster::start_patient(2, &[&[1], &[2]], &[]);
        let bucket = FakeS3::start(|_| None);
        let backup = spawn_backup(&bucket, &cluster);
        let admin = format!("127.0.0.1:{}", free_ports(1)[0]);
        let mut drill = Self { cluster, bucket, backup, admin, written: Vec::new(), followed: 0, lasting: Vec::new() };
        drill.write(10);
        await_text(&["a full copy is stored"], || drill.cluster.log("backup"));
        drill
    }

    pub fn spawn(&self, cluster: &Cluster, args: &[&str]) -> Process {
        spawn(&self.bucket, cluster, args)
    }

    /// Writes twenty new keys with values of this size, to the shards that are up.
    pub fn write(&mut self, value_bytes: usize) {
        let is_down = self.lasting.contains(&Fault::ShardDown);
        let is_served = |key: &String| !is_down || Slot::of_key(key.as_bytes()).index() < SLOT_COUNT / 2;
        let round = self.written.len();
        let mut client = self.cluster.connect();
        for key in (0..).map(|number| format!("{round}:{number}")).filter(is_served).take(20) {
            redis::cmd("SET").arg(&key).arg("v".repeat(value_bytes)).exec(&mut client).unwrap();
            self.written.push((key, Instant::now()));
        }
    }

    pub fn inject(&mut self, fault: Fault) {
        println!("{fault:?}");
        let denial = || Response::error(403, "AccessDenied", "");
        match fault {
            Fault::SlowStore => {
                self.bucket.state().rule = Box::new(|request| {
                    std::thread::sleep(Duration::from_millis(if request.method == "PUT" { 200 } else { 2 }));
                    None
                });
            }
            Fault::FailingStore => self.bucket.state().rule = Box::new(move |_| Some(denial())),
            Fault::UnreadableStore => {
                self.bucket.state().rule = Box::new(move |request| (!request.is_signed("backup", "here")).then(denial));
            }
            Fault::SilentStore => {
                self.bucket.state().rule =
                    Box::new(|request| (!request.is_signed("backup", "here")).then(Response::silence));
            }
            Fault::LaggingStore => {
                let mut state = self.bucket.state();
                state.rule = state.lagging_copy(|request| !request.is_signed("backup", "here"));
            }
            Fault::EmptiedStore => self.bucket.state().objects.clear(),
            Fault::ReplacedStore => self.bucket.state().objects = backup_of_another_cluster(),
            Fault::ShardDown => self.cluster.nodes.get_mut("n2").unwrap().kill(),
            Fault::BackupKilled => self.restart_backup(),
            Fault::Repair => {
                self.bucket.state().rule = Box::new(|_| None);
                if self.lasting.contains(&Fault::ShardDown) {
                    self.cluster.start_node("n2");
                }
                self.lasting.retain(|fault| matches!(fault, Fault::EmptiedStore | Fault::ReplacedStore));
                if self.backup.ended().is_some() {
                    self.restart_backup();
                }
            }
        }
        if !matches!(fault, Fault::SlowStore | Fault::BackupKilled | Fault::Repair) {
            self.lasting.push(fault);
        }
    }

    /// Returns once the new process has written to the store or has ended, so that it handles signals.
    fn restart_backup(&mut self) {
        self.backup.kill();
        self.bucket.state().requests.clear();
        self.backup = spawn_backup(&self.bucket, &self.cluster);
        until_true("the backup has started or failed", || {
            // One upload may still be the old process's.
            let uploads = self.bucket.state().requests.iter().filter(|request| request.method == "PUT").count();
            uploads > 2 || self.backup.ended().is_some()
        });
    }

    /// Injects a few faults, with writes between them. The follower sleeps through some.
    pub fn inject_at_random(&mut self, random: &mut Random, follower: &Process) {
        let faults = [&STORE_FAULTS[..], &OTHER_FAULTS].concat();
        for _ in 0..=random.next() % 3 {
            self.note_followed();
            if random.next().is_multiple_of(3) {
                follower.signal("STOP");
            }
            self.inject(faults[random.next() as usize % faults.len()]);
            self.write(1 << (random.next() % 18));
            // The time for which the fault has the processes to itself.
            std::thread::sleep(Duration::from_millis(random.next() % 1000));
            follower.signal("CONT");
        }
        self.write(10);
    }

    /// Takes the follower's lag as its promise to have all earlier writes.
    fn note_followed(&mut self) {
        let asked = Instant::now();
        let text = metrics(&self.admin).unwrap();
        let lag = text.lines().find_map(|line| line.strip_prefix("pontoon_follower_lag_seconds ")).unwrap();
        // The lag is computed from whole milliseconds.
        let lag = Duration::from_secs_f64(lag.parse().unwrap()) + Duration::from_millis(2);
        self.followed = self.followed.max(self.written.partition_point(|(_, at)| *at + lag < asked));
    }

    /// Waits until the follower has all writes so far.
    pub fn await_followed(&mut self) {
        until_true("the follower has all writes", || {
            self.note_followed();
            self.followed == self.written.len()
        });
    }

    /// Whether every step must succeed.
    pub fn is_healthy(&self) -> bool {
        self.lasting.is_empty()
    }

    /// Sends SIGTERM, and returns the exit code.
    pub fn stop_backup(&mut self) -> Option<i32> {
        if self.backup.ended().is_none() {
            self.backup.signal("TERM");
        }
        self.backup.wait()
    }

    /// Ends the drill. The server must have every write if all steps have succeeded, and otherwise those that the follower once had.
    pub fn judge(self, has_succeeded: bool, server: &mut redis::Connection, follower_log: &str) {
        let logs = format!("{}\n{follower_log}", self.cluster.log("backup"));
        assert!(has_succeeded || !self.is_healthy(), "a step has failed without a cause:\n{logs}");
        let promised = if has_succeeded { self.written.len() } else { self.followed };
        println!("success: {has_succeeded}; {promised} of {} keys are promised", self.written.len());
        let mut exists = |key: &str| redis::cmd("EXISTS").arg(key).query::<bool>(server).unwrap();
        assert!(!exists("foreign"), "it has another cluster's data:\n{logs}");
        for (key, _) in &self.written[..promised] {
            assert!(exists(key), "{key} is lost:\n{logs}");
        }
        self.cluster.end();
    }
}
