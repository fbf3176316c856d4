//! What another machine can do under default settings. The cluster runs on one host, and the test is the stranger.

use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Output};

use crate::network::{self, Host, TEST};
use crate::releases;
use crate::support::cli::json_of;
use crate::support::resp::Client;
use crate::support::{PATIENCE, Process, await_text, beanstalk, memcached, printed, program, until};

const NODE: &str = "10.77.0.1:7001";
const PROXY: &str = "10.77.0.2:6379";
const PROXY_LINE: &str =
    "proxy --name p --listen 0.0.0.0:6379 --replica-listen 0.0.0.0:6380 --memcached-listen 0.0.0.0:11211";

/// A host with its own copy of the file.
pub struct Machine {
    pub host: Host,
    pub dir: tempfile::TempDir,
}

impl Machine {
    fn new(number: u8) -> Self {
        let text =
            format!("version = 1\n[[node]]\nname = 'n1'\naddr = '{NODE}'\n[[shard]]\nname = 'a'\nnodes = ['n1']\n");
        Self::with_config(number, &text)
    }

    pub fn with_config(number: u8, text: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("shards.toml"), text).unwrap();
        Self { host: Host::new(number), dir }
    }

    pub fn command(&self, program: &str, line: &str) -> Command {
        let mut command = self.host.command(program);
        command.args(line.split(' ')).current_dir(&self.dir);
        command
    }

    pub fn start(&self, program: &str, line: &str) -> Process {
        Process::start_command(&mut self.command(program, line), &self.dir.path().join("log")).unwrap()
    }

    pub fn run(&self, line: &str) -> Output {
        self.command(program(), line).output().unwrap()
    }

    fn refuses(&self, line: &str, reasons: &[&str]) {
        until(line, || {
            let output = self.run(line);
            assert!(!output.status.success(), "{line}: {}", printed(&output));
            if reasons.iter().all(|reason| printed(&output).contains(reason)) { Ok(()) } else { Err(printed(&output)) }
        });
    }

    pub fn secret(&self) -> PathBuf {
        self.dir.path().join("shards.secret")
    }
}

fn ask(address: &str, request: &str) -> String {
    Client::open(address, PATIENCE).unwrap().ask(request)
}

#[test]
fn a_new_cluster_admits_other_machines_only_with_the_secret_or_a_password() {
    network::enter();
    let [server, gateway, stranger] = [1, 2, 3].map(Machine::new);
    let _node = server.start(program(), "node --name n1 --data n1");
    gateway.refuses("init", &["pontoon secret"]);
    assert!(server.run("secret").status.success());
    fs::copy(server.secret(), gateway.secret()).unwrap();
    await_text(&["created cluster"], || printed(&gateway.run("init")));
    let _proxy = gateway.start(program(), &format!("{PROXY_LINE} --beanstalk-listen 0.0.0.0:11300"));
    gateway.host.inside(|| await_text(&["+OK"], || ask("127.0.0.1:6379", "SET k v")));

    for line in ["status", "export dump.rdb", "user add intruder", "backup copy"] {
        stranger.refuses(line, &["secret"]);
    }
    for address in [NODE, PROXY, "10.77.0.2:6380"] {
        assert!(ask(address, "GET k").starts_with("-DENIED "), "{address}");
    }
    let mut client = memcached::Client::connect("10.77.0.2:11211");
    client.0.write_all(b"get k\r\n").unwrap();
    assert!(client.read_to("\r\n").starts_with("CLIENT_ERROR DENIED "));
    assert!(beanstalk::Client::connect("10.77.0.2:11300").ask("put 0 0 10 1|x").contains("DENIED"));

    let added = json_of(&gateway.run("user add shop ~* --json"));
    for address in [NODE, PROXY] {
        let mut client = Client::open(address, PATIENCE).unwrap();
        assert!(client.ask("GET k").starts_with("-DENIED "), "`user add` wrote `nopass` for `default`");
        await_text(&["+OK"], || client.ask_words(&["AUTH", "shop", added["password"].as_str().unwrap()]));
        assert_eq!(client.ask("GET k"), "$1 v");
    }
}

#[test]
fn an_upgrade_finishes_only_once_it_locks_nobody_out() {
    // Its first build downloads crates, which is not possible from the namespace.
    let old = releases::program_of("0.9.0");
    network::enter();
    for is_opened in [false, true] {
        let [server, gateway] = [1, 2].map(Machine::new);
        let node = server.start(&old, "node --name n1 --data n1");
        assert!(gateway.command(&old, "init").output().unwrap().status.success());
        drop(node);
        let start = |flag: &str| {
            let node = server.start(program(), &format!("node --name n1 --data n1{flag}"));
            (node, gateway.start(program(), &format!("{PROXY_LINE}{flag}")))
        };
        let mut processes = start("");
        await_text(&["+OK"], || ask(PROXY, "SET k v"));
        gateway.refuses("upgrade --finish", &["proxy p to node n1", &TEST.to_string(), "pontoon user", "--open"]);
        if is_opened {
            drop(processes);
            processes = start(" --open");
        } else {
            assert!(server.run("secret").status.success());
            fs::copy(server.secret(), gateway.secret()).unwrap();
            assert!(gateway.run("user set default").status.success());
        }
        until("the end of the upgrade", || {
            let output = gateway.run("upgrade --finish");
            if output.status.success() { Ok(()) } else { Err(printed(&output)) }
        });
        await_text(&[if is_opened { "$1 v" } else { "-NOAUTH" }], || ask(PROXY, "GET k"));
        drop(processes);
    }
}
