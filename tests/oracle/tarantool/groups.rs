//! Tarantool servers that run the example's service, and a proxy in front of them.

use std::ffi::OsString;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

use pontoon::protocol::tarantool::frame::Frame;
use pontoon::protocol::tarantool::kind;
use pontoon::protocol::tarantool::login::{GREETING_BYTES, Salt};
use pontoon::topology::ShardsFile;

use crate::support::cli::{ConfigDir, run};
use crate::support::{PATIENCE, Process, await_text, free_ports, metric, printed, probe, program, until, until_true};

pub const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/tarantool");
const TEST_SERVER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/oracle/tarantool/server.lua");

pub fn tarantool_program() -> OsString {
    std::env::var_os("PONTOON_TARANTOOL").unwrap_or_else(|| "tarantool".into())
}

fn tarantool(script: &str) -> Command {
    let mut command = Command::new(tarantool_program());
    command.arg(Path::new(EXAMPLE).join(script)).env("EXAMPLE", EXAMPLE).env("TOKENS_PASSWORD", "change-me");
    command
}

/// Runs a script, by its name in the example or by its absolute path.
#[track_caller]
pub fn run_script(script: &str, args: &[String]) {
    let output = tarantool(script).args(args).output().unwrap();
    assert!(output.status.success(), "{}", printed(&output));
}

pub struct Groups {
    /// Group by group. The first of each leads.
    pub servers: Vec<String>,
    pub text: String,
    pub admin: String,
    _processes: Vec<Process>,
    pub dir: ConfigDir,
}

impl Groups {
    /// The example's service, with fixed leaders.
    pub fn of_example() -> Self {
        Self::start("tokens.lua", &[2, 2])
    }

    /// One group, with the procedures of `server.lua`.
    pub fn of_size(size: usize) -> Self {
        Self::start(TEST_SERVER, &[size])
    }

    fn start(script: &str, sizes: &[usize]) -> Self {
        let addresses = |count| Vec::from_iter(free_ports(count).iter().map(|port| format!("127.0.0.1:{port}")));
        let example = include_str!("../../../examples/tarantool/shards.toml");
        let mut tables = example.split("[[shard]]");
        let mut text = tables
            .next()
            .unwrap()
            .replace("leader = [", "leader = ['whoami', 'hang', 'bytes', 'push_and_fail', ")
            .replace("replica = [", "replica = ['replica_name', ");
        let dir = ConfigDir::with("");
        let mut servers = Vec::new();
        let mut processes = Vec::new();
        for (size, table) in sizes.iter().zip(tables) {
            let group = addresses(*size);
            text += &format!("[[shard]]{}servers = {group:?}\n", table.split("servers").next().unwrap());
            for address in &group {
                std::fs::create_dir(dir.path(address)).unwrap();
                let role = if *address == group[0] { "leader" } else { "replica" };
                processes.push(Process::spawn(
                    tarantool(script)
                        .args([address, role])
                        .args(&group)
                        .env("TOKENS_ELECTIONS", "off")
                        .current_dir(dir.path(address))
                        .stderr(Stdio::null()),
                ));
                // Servers that join at the same time can fail to follow each other.
                until_true("the server listens", || TcpStream::connect(address).is_ok());
            }
            servers.extend(group);
        }
        let groups = Self { servers, text, admin: addresses(1).remove(0), _processes: processes, dir };
        groups.save(&groups.text);
        await_text(&["\"troubles\":[]"], || groups.run(&["status", "--json"]).replace(' ', ""));
        await_text(&["OK: each shard has a leader"], || groups.run(&["status"]));
        if script == TEST_SERVER {
            groups.script(&groups.servers[0], "for _, server in ipairs(servers) do await(function() return on(server, 'return fake_election ~= nil') end) end");
        }
        groups
    }

    pub fn save(&self, text: &str) {
        crate::support::access::save(Path::new(&self.dir.config()), text);
    }

    /// What a command prints.
    pub fn run(&self, args: &[&str]) -> String {
        printed(&run(&[args, &["--config", &self.dir.config()]].concat()))
    }

    /// Starts a proxy under a launcher, and waits until it is ready.
    pub fn proxy(&self, launcher: &[&str], flags: &[&str]) -> Process {
        let line = [
            program(),
            "proxy",
            "--config",
            &self.dir.config(),
            "--listen",
            "127.0.0.1:0",
            "--admin-listen",
            &self.admin,
        ];
        let proxy = Process::start_line(&[launcher, &line, flags].concat(), Path::new(&self.dir.path("log"))).unwrap();
        until("the proxy is ready", || probe(&self.admin, "/readyz"));
        proxy
    }

    pub fn metric(&self, name: &str) -> u64 {
        metric(&self.admin, &format!("pontoon_proxy_{name} ")).unwrap_or_else(|| panic!("{name} is missing"))
    }

    #[track_caller]
    pub fn await_metric(&self, name: &str, value: u64) {
        until_true(&format!("{name} is {value}"), || self.metric(name) == value);
    }

    /// Runs Lua code behind `prelude.lua`.
    #[track_caller]
    pub fn script(&self, proxy: &str, code: &str) {
        let path = self.dir.path("client.lua");
        std::fs::write(&path, format!("{}{code}\nos.exit(0)", include_str!("prelude.lua"))).unwrap();
        run_script(&path, &[&[proxy.to_owned()], &self.servers[..]].concat());
    }

    /// A client that has logged in, and does nothing by itself.
    pub fn socket(&self, proxy: &Process) -> TcpStream {
        let mut socket = TcpStream::connect(&proxy.address).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut greeting = [0; GREETING_BYTES];
        socket.read_exact(&mut greeting).unwrap();
        let file = ShardsFile::parse(&self.text, "f").unwrap();
        let login = Salt::of_greeting(&greeting).unwrap().login(file.tarantool().unwrap());
        socket.write_all(&Frame::new(kind::AUTH, 0, &login).to_request()).unwrap();
        read_reply(&socket).unwrap();
        socket
    }
}

/// The length of the next reply's body, or its error.
pub fn read_reply(socket: &TcpStream) -> Result<usize, String> {
    let mut bytes = Vec::new();
    socket.take(5).read_to_end(&mut bytes).unwrap();
    let length = u32::from_be_bytes(*bytes.last_chunk().ok_or("closed")?);
    socket.take(length.into()).read_to_end(&mut bytes).unwrap();
    let frame = Frame::split(&mut &bytes[..], usize::MAX).unwrap().unwrap();
    frame.error_text().map_or(Ok(frame.body.len()), Err)
}
