//! A proxy in front of Redis servers, its file, and a service address.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use crate::support::resp::Client;
use crate::support::{Process, RedisServer, pontoon};

/// A file of shards, one per list of servers, named `r1`, `r2`, ...
pub fn file(version: u64, head: &str, groups: &[&[&RedisServer]]) -> String {
    let mut text = format!("version = {version}\n{head}\n");
    for (at, servers) in groups.iter().enumerate() {
        let servers: Vec<String> = servers.iter().map(|server| format!("\"{}\"", server.addr())).collect();
        let at = at + 1;
        text += &format!("[[shard]]\nname = \"r{at}\"\nkind = \"redis\"\nservers = [{}]\n", servers.join(", "));
    }
    text
}

/// A proxy and its file.
pub struct Proxy {
    pub port: u16,
    _process: Process,
    home: tempfile::TempDir,
}

impl Proxy {
    pub fn start(text: &str, options: &[&str]) -> Self {
        let home = tempfile::tempdir().unwrap();
        std::fs::write(home.path().join("shards.toml"), text).unwrap();
        Self::start_in(home, options)
    }

    /// Another process takes the place of this one, which is killed.
    pub fn restart(self, options: &[&str]) -> Self {
        let Self { _process: mut process, home, .. } = self;
        process.kill();
        Self::start_in(home, options)
    }

    fn start_in(home: tempfile::TempDir, options: &[&str]) -> Self {
        let mut command = pontoon();
        command.args(["proxy", "--listen", "127.0.0.1:0", "--workers", "2", "--log-level", "warn", "--config"]);
        command.arg(home.path().join("shards.toml")).args(options).env_clear();
        let process = Process::start_command(&mut command, &home.path().join("proxy.log")).unwrap();
        let port = process.address.rsplit(':').next().unwrap().parse().unwrap();
        Self { port, _process: process, home }
    }

    pub fn path(&self) -> PathBuf {
        self.home.path().join("shards.toml")
    }

    pub fn edit(&self, text: &str) {
        let fresh = self.home.path().join("fresh");
        std::fs::write(&fresh, text).unwrap();
        std::fs::rename(fresh, self.path()).unwrap();
    }

    pub fn client(&self) -> Client {
        Client::connect(self.port)
    }

    /// The section of `INFO` that is about it.
    pub fn info(&self) -> String {
        self.client().ask("INFO pontoon")
    }
}

/// A service address that can be repointed to another server. Existing connections are unaffected.
pub struct Service {
    pub port: u16,
    leads_to: Arc<AtomicU16>,
}

impl Service {
    pub fn before(server: &RedisServer) -> Self {
        let (listener, leads_to) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(AtomicU16::new(server.port)));
        let (port, target) = (listener.local_addr().unwrap().port(), leads_to.clone());
        std::thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let Ok(server) = TcpStream::connect(("127.0.0.1", target.load(Ordering::Relaxed))) else { continue };
                for (from, to) in [(&client, &server), (&server, &client)] {
                    let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                    std::thread::spawn(move || {
                        let _ = std::io::copy(&mut from, &mut to);
                        let _ = to.shutdown(Shutdown::Both);
                    });
                }
            }
        });
        Self { port, leads_to }
    }

    pub fn lead_to(&self, server: &RedisServer) {
        self.leads_to.store(server.port, Ordering::Relaxed);
    }
}
