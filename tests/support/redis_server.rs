//! A Redis or Valkey server in a temporary directory, for the second tier.

use std::ffi::OsString;
use std::process::{Command, Stdio};

use super::resp::Client;
use super::{PATIENCE, Process, connect, free_ports, until, until_true};

/// A running server. It ends with this handle.
pub struct RedisServer {
    pub process: Process,
    pub port: u16,
    /// `host:port`.
    address: String,
    command: Command,
    pub dir: tempfile::TempDir,
}

impl RedisServer {
    /// Starts `redis-server`, or the program in `PONTOON_REDIS_SERVER`, with these flags.
    pub fn start(flags: &[&str]) -> Self {
        Self::start_at("127.0.0.1", free_ports(1)[0], flags)
    }

    /// The same at a given address.
    pub fn start_at(host: &str, port: u16, flags: &[&str]) -> Self {
        Self::launch(redis_program(), (host, port), "", flags)
    }

    /// The same with lines of a `redis.conf`.
    pub fn configured(lines: &str) -> Self {
        Self::launch(redis_program(), ("127.0.0.1", free_ports(1)[0]), lines, &[])
    }

    /// Starts `valkey-server`, or the program in `PONTOON_VALKEY_SERVER`.
    pub fn valkey(flags: &[&str]) -> Self {
        let program = std::env::var_os("PONTOON_VALKEY_SERVER").unwrap_or_else(|| "valkey-server".into());
        Self::launch(program, ("127.0.0.1", free_ports(1)[0]), "", flags)
    }

    /// Starts the Redis 8.8 in `PONTOON_REDIS_8_SERVER`.
    pub fn redis_8(flags: &[&str]) -> Self {
        let program =
            std::env::var_os("PONTOON_REDIS_8_SERVER").expect("tests/second-tier sets PONTOON_REDIS_8_SERVER");
        Self::launch(program, ("127.0.0.1", free_ports(1)[0]), "", flags)
    }

    /// Starts a replica of this server, and waits until it has the data.
    pub fn replica(&self) -> Self {
        let replica = Self::start(&["--replicaof", "127.0.0.1", &self.port.to_string()]);
        until_true("the replica follows", || replica.client().ask("ROLE").contains("connected"));
        replica
    }

    /// Starts a sentinel that watches this server as `group`.
    pub fn sentinel(&self) -> Self {
        self.sentinel_with("")
    }

    /// The same, with more lines in its configuration.
    pub fn sentinel_with(&self, more: &str) -> Self {
        let lines = format!(
            "sentinel monitor group 127.0.0.1 {} 1\nsentinel down-after-milliseconds group 500\n\
             sentinel failover-timeout group 5000\n{more}",
            self.port
        );
        Self::launch(redis_program(), ("127.0.0.1", free_ports(1)[0]), &lines, &["--sentinel"])
    }

    fn launch(program: OsString, (host, port): (&str, u16), lines: &str, flags: &[&str]) -> Self {
        let (dir, address) = (tempfile::tempdir().unwrap(), format!("{host}:{port}"));
        let config = format!("port {port}\nbind {host}\nsave \"\"\nrepl-diskless-sync-delay 0\n{lines}\n");
        std::fs::write(dir.path().join("redis.conf"), config).unwrap();
        let mut command = Command::new(program);
        // Scripts compare strings by the locale.
        command.arg("./redis.conf").args(flags).env("LC_ALL", "C").current_dir(&dir).stdout(Stdio::null());
        let mut server = Self { process: Process::spawn(&mut command), port, address, command, dir };
        server.await_loaded();
        server
    }

    fn await_loaded(&mut self) {
        until("the server has loaded its data", || {
            assert!(self.process.ended().is_none(), "{:?} has ended", self.command);
            let reply = Client::open(&self.address, PATIENCE).and_then(|mut client| {
                client.write(&[["PING"]])?;
                client.read()
            });
            match reply.map_err(|error| error.to_string())? {
                reply if reply.starts_with(b"-LOADING") => Err("it is loading".to_owned()),
                _ => Ok(()),
            }
        });
    }

    /// `kill -9`.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Kills it, and starts it on the same port and directory.
    pub fn restart(&mut self) {
        self.kill();
        self.process = Process::spawn(&mut self.command);
        self.await_loaded();
    }

    pub fn addr(&self) -> String {
        self.address.clone()
    }

    pub fn url(&self) -> String {
        format!("redis://{}", self.address)
    }

    pub fn connect(&self) -> redis::Connection {
        connect(&self.address)
    }

    pub fn client(&self) -> Client {
        Client::connect(self.port)
    }

    /// A client that speaks this version of RESP.
    pub fn client_of(&self, version: u8) -> Client {
        let mut client = self.client();
        client.ask(&format!("HELLO {version}"));
        client
    }

    /// A field of `INFO`.
    pub fn info(&self, name: &str) -> String {
        let info: String = redis::cmd("INFO").query(&mut self.connect()).unwrap();
        info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap_or_default().to_owned()
    }
}

fn redis_program() -> OsString {
    std::env::var_os("PONTOON_REDIS_SERVER").unwrap_or_else(|| "redis-server".into())
}
