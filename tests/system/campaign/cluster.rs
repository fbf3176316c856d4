//! Three nodes or five, two shards on the first three of them, two proxies: each a process on a host of its own.
//!
//! Processes are killed only through their handles. Nothing relies on a fixed sleep: [`until`] waits for a condition.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::network::{self, Host, missing};
use crate::support::{Container, Process, TINY_MEMORY, printed, program, setting, thread_count, until_within};

/// How long a healed cluster may take for what it promises to do by itself.
/// Over a thin link the states of some shards take most of it.
pub const PATIENCE: Duration = Duration::from_secs(150);
/// Nodes that have a replica of each shard at first.
pub const REPLICAS: usize = 3;
pub const PROXIES: usize = 2;
const SHARDS: [&str; 2] = ["a", "b"];
/// The level at which nodes log: who served which slots is judged in the end.
const LOG_LEVEL: &str = "warn,pontoon=info,pontoon::audit=debug";
/// Links and clients are plain. The latest release ignores the variable, but would reject the flag.
const OPEN: (&str, &str) = ("PONTOON_OPEN", "true");
/// A log's first segment, a second one, and some snapshots.
const MEMORY_DISK_BYTES: usize = 160 << 20;
const FAKETIME: &[&str] = &[
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketime.so.1",
    "/usr/lib64/faketime/libfaketime.so.1",
];

/// Waits until `look` finds something.
pub fn until<T>(what: &str, look: impl FnMut() -> Result<T, String>) -> Result<T, String> {
    until_within(PATIENCE, what, look)
}

/// A host, and the process on it, if it runs.
pub struct Member {
    pub name: String,
    pub host: Host,
    /// Where it listens, of nodes.
    pub port: u16,
    pub process: Option<Process>,
    /// With `PONTOON_CONTAINER_MIB`, a node runs in a memory cgroup of that size.
    container: Option<Container>,
    /// How often it was started.
    lives: u32,
}

pub struct Cluster {
    pub dir: PathBuf,
    pub nodes: Vec<Member>,
    pub proxies: Vec<Member>,
    /// When the proxies that were killed gave their last sign of life.
    pub proxy_deaths: Vec<(usize, std::time::Instant)>,
    settings: Settings,
    /// What processes run in their first life, if that is not what they run later.
    old: Option<String>,
}

/// How the nodes run.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub nodes: usize,
    /// They look at wall clocks that can be set.
    pub clocks: bool,
    /// Their disks are small and in memory.
    pub memory_disks: bool,
    /// How far behind reads of level `any` may be.
    pub staleness_max: Duration,
    /// Strong reads by a lease.
    pub lease: bool,
    /// They keep so few entries in memory that any follower that was away needs the spool.
    pub spools: bool,
    /// They keep data on disk, and next to none in memory.
    pub disk: bool,
    /// Decides the thread counts, which differ between nodes and between the starts of a node.
    pub threads_seed: u64,
}

impl Cluster {
    /// Starts a cluster and waits until it serves. The calling thread must have entered its namespaces, and must
    /// outlive the cluster.
    pub fn start(dir: &Path, settings: Settings) -> Result<Self, String> {
        Self::start_from(None, dir, settings)
    }

    /// The same of another release. What is started again is today's.
    pub fn start_from(old: Option<&str>, dir: &Path, settings: Settings) -> Result<Self, String> {
        let member = |name: String, number: usize| {
            let host = Host::new(number as u8);
            Member { name, host, port: 7000, process: None, container: None, lives: 0 }
        };
        let container = || setting("PONTOON_CONTAINER_MIB").map(|mib: u64| Container::new(mib << 20));
        let node = |number| Member { container: container(), ..member(format!("n{number}"), number) };
        let nodes: Vec<_> = (1..=settings.nodes).map(node).collect();
        let proxies = (1..=PROXIES).map(|n| member(format!("p{n}"), 100 + n)).collect();
        let old = old.map(str::to_owned);
        let mut cluster = Self { dir: dir.to_owned(), nodes, proxies, proxy_deaths: Vec::new(), settings, old };
        let mut text = cluster.head_of_file(1);
        for (shard, nodes) in cluster.first_shards() {
            let names: Vec<String> = nodes.iter().map(|node| format!("{:?}", cluster.nodes[*node].name)).collect();
            text += &format!("[[shard]]\nname = \"{shard}\"\nnodes = [{}]\n", names.join(", "));
        }
        std::fs::write(cluster.file(), text).unwrap();
        for node in 0..settings.nodes {
            std::fs::create_dir_all(cluster.data(node)).unwrap();
            if settings.memory_disks {
                network::mount_memory(&cluster.data(node), MEMORY_DISK_BYTES);
            }
            set_clock(&cluster.clock(node), 0.0);
            cluster.start_node(node)?;
        }
        let output = cluster.run(&["init"]);
        if !output.status.success() {
            return Err(format!("init: {}", String::from_utf8_lossy(&output.stderr)));
        }
        (0..PROXIES).try_for_each(|proxy| cluster.start_proxy(proxy))?;
        cluster.await_health()?;
        Ok(cluster)
    }

    /// The shards of the first file, with their nodes.
    pub fn first_shards(&self) -> Vec<(String, Vec<usize>)> {
        SHARDS.iter().map(|shard| ((*shard).to_owned(), (0..REPLICAS).collect())).collect()
    }

    /// The file that all processes watch.
    pub fn file(&self) -> PathBuf {
        self.dir.join("shards.toml")
    }

    /// What stands before the shards in it.
    pub fn head_of_file(&self, version: u64) -> String {
        let node = |Member { name, host, port, .. }: &Member| {
            format!("[[node]]\nname = \"{name}\"\naddr = \"{}:{port}\"\n", host.address)
        };
        let memory = if self.settings.disk { TINY_MEMORY } else { "" };
        format!("version = {version}\n{memory}{}", self.nodes.iter().map(node).collect::<String>())
    }

    /// What the nodes log.
    pub fn logs(&self) -> Vec<PathBuf> {
        self.nodes.iter().map(|node| self.dir.join(format!("{}.log", node.name))).collect()
    }

    /// The log lines about snapshots that replicas of data shards have installed.
    pub fn snapshots_received(&self) -> Vec<String> {
        let text: String = self.logs().iter().map(|log| std::fs::read_to_string(log).unwrap_or_default()).collect();
        let lines = text.lines().filter(|line| line.contains("snapshot received") && !line.contains("shard=0 "));
        lines.map(str::to_owned).collect()
    }

    /// The nodes that the kernel has killed for lack of memory.
    pub fn out_of_memory(&self) -> Vec<&str> {
        let was_killed = |node: &&Member| node.container.as_ref().is_some_and(|container| container.kills() > 0);
        self.nodes.iter().filter(was_killed).map(|node| node.name.as_str()).collect()
    }

    /// The node of this name.
    pub fn place(&self, name: &Value) -> Option<usize> {
        self.nodes.iter().position(|node| name == node.name.as_str())
    }

    pub fn data(&self, node: usize) -> PathBuf {
        self.dir.join(&self.nodes[node].name)
    }

    /// What a process wrote into its log last, newest first.
    pub fn last_words(&self, name: &str) -> String {
        let text = std::fs::read_to_string(self.dir.join(format!("{name}.log"))).unwrap_or_default();
        text.lines().rev().take(5).collect::<Vec<_>>().join("\n")
    }

    /// Where a node's wall clock is set.
    pub fn clock(&self, node: usize) -> PathBuf {
        self.dir.join(format!("{}.clock", self.nodes[node].name))
    }

    pub fn start_node(&mut self, node: usize) -> Result<(), String> {
        let process = self.try_start_node(node)?;
        self.nodes[node].process = Some(process);
        self.nodes[node].lives += 1;
        Ok(())
    }

    /// A node that does not start says why.
    pub fn try_start_node(&self, node: usize) -> Result<Process, String> {
        let member @ Member { name, host, .. } = &self.nodes[node];
        let program_path = self.program_of(member);
        let launcher = member.container.iter().flat_map(Container::launcher);
        let line = Vec::from_iter(launcher.chain([program_path.as_str()]));
        let mut command = host.command(line[0]);
        command.args(&line[1..]);
        command.envs([OPEN]).arg("node").arg("--config").arg(self.file()).args(["--log-level", LOG_LEVEL]);
        command.args(["--name", name, "--snapshot-entries", "400", "--data"]).arg(self.data(node));
        command.args(["--max-staleness-ms", &self.settings.staleness_max.as_millis().to_string()]);
        if self.program_of(member) == program() {
            let threads = thread_count(self.settings.threads_seed.wrapping_add(node as u64 + u64::from(member.lives)));
            command.args(["--threads", &threads.to_string()]);
        }
        if self.settings.lease {
            command.arg("--read-lease");
        }
        if self.settings.spools {
            command.args(["--log-window-bytes", "64kb"]);
        }
        if self.settings.clocks {
            see_clock(&mut command, &self.clock(node));
        }
        Process::start_command(&mut command, &self.dir.join(format!("{name}.log")))
    }

    pub fn start_proxy(&mut self, proxy: usize) -> Result<(), String> {
        let member @ Member { name, host, .. } = &self.proxies[proxy];
        let mut command = host.command(&self.program_of(member));
        command.envs([OPEN]).arg("proxy").arg("--config").arg(self.file());
        command.args(["--name", name, "--workers", "1", "--listen"]).arg(self.proxy_address(proxy));
        let process = Process::start_command(&mut command, &self.dir.join(format!("{name}.log")))?;
        self.proxies[proxy].process = Some(process);
        self.proxies[proxy].lives += 1;
        Ok(())
    }

    fn program_of(&self, member: &Member) -> String {
        self.old.clone().filter(|_| member.lives == 0).unwrap_or_else(|| program().to_owned())
    }

    /// Whether a process still runs another release.
    const fn is_old(&self, member: &Member) -> bool {
        self.old.is_some() && member.lives == 1
    }

    /// Restarts a node with today's program, if it still runs another release.
    fn upgrade_node(&mut self, node: usize) -> Result<(), String> {
        if self.is_old(&self.nodes[node]) {
            self.kill_node(node);
            self.start_node(node)?;
        }
        Ok(())
    }

    /// Replaces all that still are of another release, one at a time, and raises the level.
    pub fn finish_upgrade(&mut self) -> Result<(), String> {
        if self.old.is_none() {
            return Ok(());
        }
        for node in (0..self.nodes.len()).filter(|node| self.is_old(&self.nodes[*node])).collect::<Vec<_>>() {
            self.await_whole()?;
            self.upgrade_node(node)?;
        }
        for proxy in (0..PROXIES).filter(|proxy| self.is_old(&self.proxies[*proxy])).collect::<Vec<_>>() {
            self.proxy_deaths.push((proxy, Instant::now()));
            self.proxies[proxy].process = None;
            self.start_proxy(proxy)?;
        }
        until("the end of the upgrade", || {
            let output = self.run(&["upgrade", "--finish"]);
            if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
        })
    }

    pub fn proxy_address(&self, proxy: usize) -> String {
        format!("{}:6379", self.proxies[proxy].host.address)
    }

    /// kill -9.
    pub fn kill_node(&mut self, node: usize) {
        self.nodes[node].process = None;
    }

    pub fn signal_node(&self, node: usize, signal: libc::c_int) {
        self.nodes[node].process.iter().for_each(|process| _ = process.send_signal(signal));
    }

    /// Attaches strace to a running process, so that its system calls fail or take long.
    pub fn inject(&mut self, node: usize, injection: &str) -> Option<Process> {
        let id = self.nodes[node].process.as_ref()?.id();
        let mut command = Command::new("strace");
        let calls = injection.split(':').next().unwrap_or_default();
        command.args(["-f", "-qq", "-o", "/dev/null", "-e", &format!("trace={calls}")]);
        command.args(["-e", &format!("inject={injection}"), "-p", &id.to_string()]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        // SAFETY: the closure only makes a system call without pointers.
        unsafe {
            command.pre_exec(|| {
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGINT);
                Ok(())
            });
        }
        let mut strace = Process::spawn(&mut command);
        let began = Instant::now();
        let node = self.nodes[node].process.as_mut()?;
        while !is_traced(id) && node.ended().is_none() {
            if strace.ended().is_some() || began.elapsed() > Duration::from_secs(10) {
                missing("strace of a running process", "CAP_SYS_PTRACE");
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        Some(strace)
    }

    /// Runs an operator's command.
    pub fn run(&self, args: &[&str]) -> Output {
        Command::new(program()).args(args).arg("--config").arg(self.file()).output().unwrap()
    }

    /// `pontoon status --json`.
    pub fn status(&self) -> Result<Value, String> {
        let output = self.run(&["status", "--json"]);
        serde_json::from_slice(&output.stdout).map_err(|_| String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// The node that leads a shard.
    pub fn leader(&self, shard: &str) -> Result<usize, String> {
        until("a leader", || {
            let status = self.status()?;
            let shards = status["shards"].as_array().ok_or("no shards")?;
            let found = shards.iter().find(|s| s["name"] == shard);
            found.and_then(|shard| self.place(&shard["leader"])).ok_or_else(|| status.to_string())
        })
    }

    /// Waits until every replica is alive and votes, and no change of members is under way.
    pub fn await_whole(&self) -> Result<(), String> {
        self.await_replicas("all replicas alive", |_| true)
    }

    /// Also waits until all replicas have applied everything. Use it only without writers: otherwise their statuses are
    /// from different times, especially over a slow link.
    pub fn await_health(&self) -> Result<(), String> {
        self.await_replicas("all replicas in step", |replica| replica["lag"] == 0)
    }

    /// Waits until the links between nodes work again: none is reported as cut off, and every replica has what its leader has now.
    pub fn await_links(&self) -> Result<(), String> {
        let applied = |shard: &Value| -> Vec<Option<u64>> {
            shard["replicas"].as_array().into_iter().flatten().map(|replica| replica["applied"].as_u64()).collect()
        };
        let shards = |status: &Value| status["shards"].as_array().cloned().unwrap_or_default();
        let before = shards(&self.status()?);
        until("all links between nodes", || {
            let status = self.status()?;
            let lags = |shard: &Value| {
                let then = before.iter().find(|then| then["name"] == shard["name"]);
                applied(shard).into_iter().min() < then.and_then(|then| applied(then).into_iter().max())
            };
            let is_cut = status["troubles"].to_string().contains("is cut off from");
            if is_cut || shards(&status).iter().any(lags) { Err(status.to_string()) } else { Ok(()) }
        })
    }

    fn await_replicas(&self, what: &str, fits: impl Fn(&Value) -> bool) -> Result<(), String> {
        until(what, || {
            let status = self.status()?;
            let shards = status["shards"].as_array().ok_or("no shards")?;
            let votes = |replica: &Value| replica["role"] == "leader" || replica["role"] == "follower";
            let is_fit = |replica: &Value| replica["alive"] == true && votes(replica) && fits(replica);
            let fit = shards.iter().chain([&status["catalog"]]).all(|shard| {
                let replicas = shard["replicas"].as_array();
                shard["leader"].is_string() && replicas.is_some_and(|all| all.iter().all(is_fit))
            });
            let changing = status["changes"].as_array().is_some_and(|changes| !changes.is_empty());
            if fit && !changing { Ok(()) } else { Err(status.to_string()) }
        })
    }

    /// All replicas hold the same.
    pub fn verify(&self) -> Result<(), String> {
        let output = self.run(&["verify"]);
        if output.status.success() { Ok(()) } else { Err(format!("verify: {}", printed(&output))) }
    }

    /// Nothing is dropped any more because of this fault.
    pub fn remove_rules(&mut self, fault: u64) {
        self.nodes.iter_mut().chain(&mut self.proxies).for_each(|m| m.host.remove_rules(fault));
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.nodes.iter_mut().chain(&mut self.proxies).for_each(|m| m.process = None);
        if self.settings.memory_disks {
            for node in 0..self.nodes.len() {
                network::unmount(&self.data(node));
            }
        }
    }
}

/// Gives a command a wall clock, and no other, that [`set_clock`] sets.
pub fn see_clock(command: &mut Command, file: &Path) {
    let library = FAKETIME.iter().find(|path| Path::new(path).exists());
    let library = library.unwrap_or_else(|| missing("libfaketime", "package faketime"));
    command.env("LD_PRELOAD", library).env("FAKETIME_NO_CACHE", "1").env("FAKETIME_TIMESTAMP_FILE", file);
    // The name depends on the version.
    command.env("DONT_FAKE_MONOTONIC", "1").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    // With this workaround, every timed wait on the monotonic clock returns immediately, so jemalloc's threads would spin.
    command.env("FAKETIME_FORCE_MONOTONIC_FIX", "0");
}

/// Sets a clock: so many seconds from the right time.
pub fn set_clock(file: &Path, offset_s: f64) {
    // Write atomically, so that no reader sees a partial file.
    let next = file.with_extension("next");
    std::fs::write(&next, format!("{offset_s:+.3}")).unwrap();
    std::fs::rename(&next, file).unwrap();
}

fn is_traced(id: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{id}/task"));
    let traced = |path: PathBuf| {
        let text = std::fs::read_to_string(path.join("status")).unwrap_or_default();
        text.lines().any(|line| line.strip_prefix("TracerPid:").is_some_and(|tracer| tracer.trim() != "0"))
    };
    threads.is_ok_and(|all| all.flatten().all(|entry| traced(entry.path())))
}
