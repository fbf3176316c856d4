//! A cluster whose nodes run in containers, and the checks of its health.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::process::Stdio;
use std::time::Duration;

use super::Verdict;
use super::client::Client;
use super::layout::Layout;
use super::scenario::Scenario;
use crate::support::certificates::Authority;
use crate::support::{
    BULK_PATIENCE, Cluster, Container, LONGEST_DEADLINE, Process, connect, pontoon, printed, program, until_within,
};

const SMALL_PROXY: &str = "small-proxy";
/// A repair begins after 6 s instead of a minute.
const AUTOPILOT_SPEED: &str = "--autopilot-speed=10";
/// After this long, a store that has not finished a change gets room for it.
const CHANGE_PATIENCE: Duration = Duration::from_secs(25);
/// Hides the cgroups from the rest of the command line, and shows it the file `$0` as the machine's memory.
const AS_PLAIN_MACHINE: &str = r#"mount -t tmpfs none /sys/fs/cgroup && mount --bind "$0" /proc/meminfo && exec "$@""#;

pub struct Site {
    /// Present until the site is dropped.
    cluster: Option<Cluster>,
    containers: BTreeMap<&'static str, Container>,
    pub scenario: Scenario,
    layout: Layout,
    /// A dead node that is not restarted before its replicas are rebuilt.
    lost_node: Option<&'static str>,
    /// A proxy in a container, and its CA.
    small_proxy: Option<Process>,
    authority_certificate: Vec<u8>,
    backup: Option<Process>,
}

impl Drop for Site {
    fn drop(&mut self) {
        // The processes must leave their containers first. A run reports its own verdict.
        self.small_proxy = None;
        self.cluster.take().expect("it is dropped once").abandon();
    }
}

impl Site {
    pub fn start(scenario: &Scenario) -> Self {
        let layout = Layout::first(scenario);
        let names = layout.names().into_iter().chain([SMALL_PROXY]);
        let containers = names.map(|name| (name, Container::new(scenario.container_bytes()))).collect();
        let threads = scenario.threads.to_string();
        let cluster =
            Cluster::before_init(program(), 0, &layout.text(scenario), &["--threads", &threads, AUTOPILOT_SPEED]);
        let rows =
            ["MemTotal", "MemFree", "MemAvailable"].map(|row| format!("{row}: {} kB\n", scenario.container_mib << 10));
        fs::write(cluster.data("meminfo"), rows.concat()).unwrap();
        let mut site = Self {
            cluster: Some(cluster),
            containers,
            scenario: scenario.clone(),
            layout,
            lost_node: None,
            small_proxy: None,
            authority_certificate: Vec::new(),
            backup: None,
        };
        for name in site.layout.names() {
            site.start_node(name).unwrap();
        }
        site.cluster().init();
        site.cluster_mut().start_proxy(&[LONGEST_DEADLINE]);
        site.start_small_proxy();
        site.await_serving().unwrap();
        site
    }

    const fn cluster(&self) -> &Cluster {
        self.cluster.as_ref().expect("the site is not dropped")
    }

    const fn cluster_mut(&mut self) -> &mut Cluster {
        self.cluster.as_mut().expect("the site is not dropped")
    }

    /// The address of a proxy that has no memory limit, so that it passes any load on to the nodes.
    pub fn address(&self) -> &str {
        &self.cluster().proxies[0].address
    }

    pub fn own_ports(&self) -> impl Iterator<Item = String> {
        self.layout.nodes.iter().map(|(_, port)| format!("127.0.0.1:{port}"))
    }

    pub fn small_proxy_address(&self) -> &str {
        &self.small_proxy.as_ref().expect("it starts with the site").address
    }

    pub fn authority_certificate(&self) -> &[u8] {
        &self.authority_certificate
    }

    fn start_small_proxy(&mut self) {
        let authority = Authority::new();
        let issued = authority.issue("proxy", 1);
        let dir = self.cluster().data("small-proxy-tls");
        fs::create_dir(&dir).unwrap();
        for name in ["ca.crt", "tls.crt", "tls.key"] {
            fs::copy(issued.join(name), dir.join(name)).unwrap();
        }
        self.authority_certificate = fs::read(dir.join("ca.crt")).unwrap();
        let tls = format!("--tls={}", dir.display());
        let config = format!("--config={}", self.cluster().config().display());
        let proxy = [program(), "proxy", &config, &tls, "--listen=127.0.0.1:0", "--workers=2", LONGEST_DEADLINE];
        let line = [&self.containers[SMALL_PROXY].launcher()[..], &proxy].concat();
        self.small_proxy = Some(Process::start_line(&line, &self.cluster().data("small-proxy.log")).unwrap());
    }

    pub fn start_backup(&mut self, bytes_per_second: u64) {
        let destination = self.cluster().data("backup");
        drop(fs::remove_dir_all(&destination));
        let mut backup = pontoon();
        backup.arg("backup").arg(destination).arg("--config").arg(self.cluster().config());
        backup.arg(format!("--bytes-per-second={bytes_per_second}")).stdout(Stdio::null()).stderr(Stdio::null());
        self.backup = Some(Process::spawn(&mut backup));
    }

    /// Ends what the loads of a step have begun: stops a backup, starts the nodes that are down, and waits for repairs and edits.
    pub fn end_step(&mut self) -> Verdict {
        self.backup = None;
        if let Some(name) = self.lost_node.take() {
            self.await_change("the repair", |site| site.has_no_replica_on(name))?;
        }
        for name in self.layout.names() {
            if !self.cluster().nodes.contains_key(name) {
                self.start_node(name)?;
            }
        }
        self.await_change("the end of the changes", |site| site.matches_file().and_then(|()| site.serves()))?;
        let names = self.layout.names();
        self.cluster_mut().nodes.retain(|name, _| names.contains(&name.as_str()));
        Ok(())
    }

    pub fn start_node(&mut self, name: &str) -> Verdict {
        let meminfo = self.cluster().data("meminfo").display().to_string();
        let mut launcher = self.containers[name].launcher().to_vec();
        if self.scenario.is_plain_machine {
            launcher.extend(["unshare", "--mount", "--propagation=private", "sh", "-c", AS_PLAIN_MACHINE, &meminfo]);
        }
        let process = self.cluster().try_start_node_under(&launcher, name)?;
        self.cluster_mut().nodes.insert(name.to_owned(), process);
        Ok(())
    }

    /// `kill -9`.
    pub fn kill_node(&mut self, name: &str) {
        self.cluster_mut().nodes.remove(name);
    }

    pub fn lose_node(&mut self, name: &'static str) {
        self.kill_node(name);
        self.lost_node = Some(name);
    }

    pub fn erase_disk(&self, name: &str) {
        fs::remove_dir_all(self.cluster().data(name)).unwrap();
    }

    pub fn restart_all(&mut self) -> Verdict {
        self.cluster_mut().nodes.clear();
        self.layout.names().into_iter().try_for_each(|name| self.start_node(name))
    }

    pub const fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Saves the next version of the file.
    pub fn edit(&mut self, change: impl FnOnce(&mut Layout)) {
        change(&mut self.layout);
        self.layout.version += 1;
        let text = self.layout.text(&self.scenario);
        let temporary = self.cluster().data("shards.toml.new");
        fs::write(&temporary, &text).unwrap();
        fs::rename(temporary, self.cluster().config()).unwrap();
        fs::write(self.cluster().data("operators.toml"), text).unwrap();
    }

    /// A cache must make room for a change by itself. Any other cluster may wait until its operator deletes keys.
    fn await_change(&mut self, what: &str, is_done: impl Fn(&Self) -> Verdict) -> Verdict {
        if !self.scenario.evicts_any_key()
            && until_within(CHANGE_PATIENCE, what, || self.check_harm().map_or(Ok(()), |()| is_done(self))).is_err()
        {
            println!("  deleting all keys for {what}");
            redis::cmd("FLUSHDB").exec(&mut connect(self.address())).map_err(|error| error.to_string())?;
            self.edit(|_| {});
        }
        self.await_unharmed(what, || is_done(self))
    }

    fn require(&self, holds: bool) -> Verdict {
        if holds { Ok(()) } else { Err(printed(&self.cluster().run(&["status"]))) }
    }

    fn matches_file(&self) -> Verdict {
        let status = self.cluster().status();
        let has_moved = status["progress"]["slots_left"] == 0;
        let has_no_changes = status["changes"].as_array().is_some_and(Vec::is_empty);
        self.require(status["version"] == self.layout.version && has_moved && has_no_changes)
    }

    fn has_no_replica_on(&self, name: &str) -> Verdict {
        let status = self.cluster().status();
        let shards = items(&status["shards"]);
        let mut replicas = shards.iter().flat_map(|shard| items(&shard["replicas"]));
        self.require(!shards.is_empty() && replicas.all(|replica| replica["node"] != name))
    }

    /// Judges the cluster after a step. Harm to a process explains more than what the step has seen of it.
    pub fn judge(&mut self, outcome: Verdict) -> Verdict {
        let outcome = outcome.and_then(|()| self.await_serving()).and_then(|()| self.await_ordinary_request());
        self.check_harm()?;
        for (name, process) in &mut self.cluster_mut().nodes {
            if process.ended().is_some() {
                return Err(format!("{name} has exited"));
            }
        }
        outcome
    }

    fn check_harm(&self) -> Verdict {
        if let Some((name, _)) = self.containers.iter().find(|(_, container)| container.kills() > 0) {
            return Err(format!("the kernel has killed {name} for lack of memory"));
        }
        for name in self.containers.keys() {
            let log = self.cluster().log(name);
            if let Some(harm) = ["replica stopped", "lowering its limit"].into_iter().find(|harm| log.contains(harm)) {
                return Err(format!("{name} has logged `{harm}`"));
            }
        }
        Ok(())
    }

    /// Waits for a condition, but not once a process is harmed.
    fn await_unharmed(&self, what: &str, mut look: impl FnMut() -> Verdict) -> Verdict {
        until_within(BULK_PATIENCE, what, || match self.check_harm() {
            Ok(()) => look().map(Ok),
            harm => Ok(harm),
        })?
    }

    fn await_serving(&self) -> Verdict {
        self.await_unharmed("a healthy cluster", || self.serves())
    }

    /// Whether every shard has a leader, and all its voters, which have applied nearly all of its log.
    fn serves(&self) -> Verdict {
        // The ledger's writes are in flight.
        const LAG_MAX: u64 = 10;
        let status = self.cluster().status();
        let names = self.layout.names();
        let is_fit = |replica: &serde_json::Value| {
            let votes = replica["role"] == "leader" || replica["role"] == "follower";
            let is_listed = names.iter().any(|name| replica["node"] == *name);
            votes && is_listed && replica["lag"].as_u64().is_some_and(|lag| lag <= LAG_MAX)
        };
        let serves = |shard: &serde_json::Value| {
            let replicas = items(&shard["replicas"]);
            shard["leader"].is_string() && replicas.len() == self.layout.replicas && replicas.iter().all(is_fit)
        };
        let shards = items(&status["shards"]);
        self.require(!shards.is_empty() && shards.iter().all(serves))
    }

    /// The data of the fullest node.
    pub fn used_bytes(&self) -> Result<u64, String> {
        self.info("memory", "used_memory:")
    }

    pub fn evicted_keys(&self) -> Result<u64, String> {
        self.info("stats", "evicted_keys:")
    }

    fn info(&self, section: &str, field: &str) -> Result<u64, String> {
        let info: String =
            redis::cmd("INFO").arg(section).query(&mut connect(self.address())).map_err(|error| error.to_string())?;
        let number = info.lines().find_map(|line| line.strip_prefix(field)?.parse().ok());
        number.ok_or(info)
    }

    /// Refusing everything would be an easy way to stay within a container.
    fn await_ordinary_request(&self) -> Verdict {
        let addresses = [self.address(), self.small_proxy_address()];
        self.await_unharmed("normal service", || {
            addresses.into_iter().try_for_each(|it| self.check_ordinary_request(it))
        })
    }

    fn check_ordinary_request(&self, address: &str) -> Verdict {
        if self.used_bytes()? >= self.scenario.data_bytes() / 2 {
            return Ok(());
        }
        let value = vec![b'v'; self.scenario.unit_bytes() as usize / 2];
        let mut client = Client::connect(address).map_err(|error| error.to_string())?;
        let length = format!("${}", value.len());
        let steps: [(&[&[u8]], &str); 3] =
            [(&[b"SET", b"lone", &value], "+OK"), (&[b"GET", b"lone"], &length), (&[b"DEL", b"lone"], ":1")];
        for (words, expected) in steps {
            let reply = client.ask(words).map_err(|error| error.to_string())?;
            if reply != expected {
                return Err(format!("with free memory, a lone {} got {reply}", String::from_utf8_lossy(words[0])));
            }
        }
        Ok(())
    }

    pub fn verify(&self) -> Verdict {
        let output = self.cluster().run(&["verify"]);
        if output.status.success() { Ok(()) } else { Err(printed(&output)) }
    }

    /// Deletes all keys, and waits until their memory is free.
    pub fn flush(&self) -> Verdict {
        redis::cmd("FLUSHALL").exec(&mut connect(self.address())).map_err(|error| error.to_string())?;
        self.await_unharmed("free memory", || {
            let used = self.used_bytes()?;
            if used < self.scenario.data_bytes() / 2 { Ok(()) } else { Err(format!("{used} bytes are used")) }
        })
    }

    /// The highest resident memory of a running node so far, without the pages of its program.
    pub fn peak_bytes(&self) -> u64 {
        let peak = |process: &Process| {
            let status = fs::read_to_string(format!("/proc/{}/status", process.id())).ok()?;
            let kib = |name: &str| {
                let line = status.lines().find_map(|line| line.strip_prefix(name))?;
                line.trim().trim_end_matches(" kB").parse::<u64>().ok()
            };
            Some(kib("VmHWM:")?.saturating_sub(kib("RssFile:")?) << 10)
        };
        self.cluster().nodes.values().filter_map(peak).max().unwrap_or(0)
    }

    /// The last lines of the nodes' logs.
    pub fn log_ends(&self) -> String {
        let mut text = String::new();
        for name in self.layout.names() {
            let log = self.cluster().log(name);
            for line in log.lines().skip(log.lines().count().saturating_sub(3)) {
                writeln!(text, "  {name}: {line:.200}").unwrap();
            }
        }
        text
    }
}

fn items(array: &serde_json::Value) -> &[serde_json::Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}
