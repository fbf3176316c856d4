//! A cluster whose nodes run in containers, and the checks of its health.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::process::Stdio;

use super::Verdict;
use super::client::Client;
use super::scenario::Scenario;
use crate::support::certificates::Authority;
use crate::support::{
    BULK_PATIENCE, Cluster, Container, LONGEST_DEADLINE, Process, connect, free_ports, pontoon, printed, program,
    until_within,
};

pub const NODES: [&str; 3] = ["n1", "n2", "n3"];
const SMALL_PROXY: &str = "small-proxy";

pub struct Site {
    /// Present until the site is dropped.
    cluster: Option<Cluster>,
    containers: BTreeMap<&'static str, Container>,
    pub scenario: Scenario,
    ports: Vec<u16>,
    version: u64,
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
        let names = NODES.into_iter().chain([SMALL_PROXY]);
        let containers = names.map(|name| (name, Container::new(scenario.container_bytes()))).collect();
        let ports = free_ports(NODES.len());
        let text = config_text(scenario, &ports, 1);
        let threads = scenario.threads.to_string();
        let cluster = Some(Cluster::before_init(program(), 0, &text, &["--threads", &threads]));
        let mut site = Self {
            cluster,
            containers,
            scenario: scenario.clone(),
            ports,
            version: 1,
            small_proxy: None,
            authority_certificate: Vec::new(),
            backup: None,
        };
        for name in NODES {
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
        self.ports.iter().map(|port| format!("127.0.0.1:{port}"))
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

    /// Ends what the loads of a step have begun: stops a backup, starts the nodes that are down, and waits for slot moves.
    pub fn end_step(&mut self) -> Verdict {
        self.backup = None;
        for name in NODES {
            if !self.cluster().nodes.contains_key(name) {
                self.start_node(name)?;
            }
        }
        self.await_moves()
    }

    pub fn start_node(&mut self, name: &str) -> Verdict {
        let process = self.cluster().try_start_node_under(&self.containers[name].launcher(), name)?;
        self.cluster_mut().nodes.insert(name.to_owned(), process);
        Ok(())
    }

    /// `kill -9`.
    pub fn kill_node(&mut self, name: &str) {
        self.cluster_mut().nodes.remove(name);
    }

    pub fn erase_disk(&self, name: &str) {
        fs::remove_dir_all(self.cluster().data(name)).unwrap();
    }

    pub fn restart_all(&mut self) -> Verdict {
        self.cluster_mut().nodes.clear();
        NODES.into_iter().try_for_each(|name| self.start_node(name))
    }

    /// Changes the number of shards.
    pub fn reshard(&mut self, shards: usize) {
        self.scenario.shards = shards;
        self.version += 1;
        let text = config_text(&self.scenario, &self.ports, self.version);
        let temporary = self.cluster().data("shards.toml.new");
        fs::write(&temporary, &text).unwrap();
        fs::rename(temporary, self.cluster().config()).unwrap();
        fs::write(self.cluster().data("operators.toml"), text).unwrap();
    }

    fn await_moves(&self) -> Verdict {
        self.await_unharmed("the end of the moves", || {
            let status = self.cluster().status();
            let has_moved = status["progress"]["slots_left"] == 0;
            let has_no_changes = status["changes"].as_array().is_some_and(Vec::is_empty);
            let is_done = status["version"] == self.version && has_moved && has_no_changes;
            if is_done { Ok(()) } else { Err(printed(&self.cluster().run(&["status"]))) }
        })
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
        match NODES.into_iter().find(|name| self.cluster().log(name).contains("replica stopped")) {
            Some(name) => Err(format!("a replica has stopped on {name}")),
            None => Ok(()),
        }
    }

    /// Waits for a condition, but not once a process is harmed.
    fn await_unharmed(&self, what: &str, mut look: impl FnMut() -> Verdict) -> Verdict {
        until_within(BULK_PATIENCE, what, || match self.check_harm() {
            Ok(()) => look().map(Ok),
            harm => Ok(harm),
        })?
    }

    /// Waits until every shard has a leader, and three voters that have applied nearly all of its log.
    fn await_serving(&self) -> Verdict {
        // The ledger's writes are in flight.
        const LAG_MAX: u64 = 10;
        self.await_unharmed("a healthy cluster", || {
            let status = self.cluster().status();
            let is_fit = |replica: &serde_json::Value| {
                let votes = replica["role"] == "leader" || replica["role"] == "follower";
                votes && replica["lag"].as_u64().is_some_and(|lag| lag <= LAG_MAX)
            };
            let serves = |shard: &serde_json::Value| {
                let replicas = shard["replicas"].as_array().map_or(&[][..], Vec::as_slice);
                shard["leader"].is_string() && replicas.len() == NODES.len() && replicas.iter().all(is_fit)
            };
            let shards = status["shards"].as_array().map_or(&[][..], Vec::as_slice);
            let is_healthy = !shards.is_empty() && shards.iter().all(serves);
            if is_healthy { Ok(()) } else { Err(printed(&self.cluster().run(&["status"]))) }
        })
    }

    /// The data of the fullest node.
    pub fn used_bytes(&self) -> Result<u64, String> {
        let info: String =
            redis::cmd("INFO").arg("memory").query(&mut connect(self.address())).map_err(|error| error.to_string())?;
        let used = info.lines().find_map(|line| line.strip_prefix("used_memory:")?.parse().ok());
        used.ok_or(info)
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
        for name in NODES {
            let log = self.cluster().log(name);
            for line in log.lines().skip(log.lines().count().saturating_sub(3)) {
                writeln!(text, "  {name}: {line:.200}").unwrap();
            }
        }
        text
    }
}

fn config_text(scenario: &Scenario, ports: &[u16], version: u64) -> String {
    let mut text = format!("version = {version}\n[memory]\npolicy = '{}'\n", scenario.policy);
    if scenario.has_disk {
        writeln!(text, "limit = {}\ndisk = '{}mb'", scenario.data_bytes(), 2 * scenario.container_mib).unwrap();
    }
    for (name, port) in NODES.iter().zip(ports) {
        writeln!(text, "[[node]]\nname = '{name}'\naddr = '127.0.0.1:{port}'").unwrap();
    }
    for number in 0..scenario.shards {
        writeln!(text, "[[shard]]\nname = 's{number}'\nnodes = {NODES:?}").unwrap();
    }
    text
}
