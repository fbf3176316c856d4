//! The whole token service, started as a user starts it.

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use super::groups::{EXAMPLE, run_script, tarantool_program};
use crate::support::cli::ConfigDir;
use crate::support::{Process, free_ports, program};

const SERVER_PORTS: [u16; 6] = [3311, 3312, 3313, 3321, 3322, 3323];

/// The running `start` script.
struct Service(Process);

impl Service {
    fn start(dir: &ConfigDir, proxy: &str, flags: &[&str]) -> Self {
        let mut command = Command::new(Path::new(EXAMPLE).join("start"));
        command.args(flags).arg(dir.path("."));
        command.env("TARANTOOL", tarantool_program()).env("PONTOON", program());
        command.env("PONTOON_LISTEN", proxy).env("PONTOON_DEADLINE_MS", "10000");
        Self(Process::start_command(&mut command, Path::new(&dir.path("log"))).unwrap())
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        // SIGKILL would leave the script's children running.
        self.0.send_signal(libc::SIGTERM);
        self.0.wait();
    }
}

#[test]
fn one_command_starts_a_service_that_refreshes_tokens_in_deadline_order() {
    let addresses = Vec::from_iter(free_ports(SERVER_PORTS.len() + 1).iter().map(|port| format!("127.0.0.1:{port}")));
    let proxy = &addresses[SERVER_PORTS.len()];
    let mut text = include_str!("../../../examples/tarantool/shards.toml").to_owned();
    for (port, address) in SERVER_PORTS.iter().zip(&addresses) {
        text = text.replace(&format!("127.0.0.1:{port}"), address);
    }
    let dir = ConfigDir::with(&text);
    let queue_script = dir.path("queue.lua");
    std::fs::write(&queue_script, concat!(include_str!("prelude.lua"), include_str!("queue.lua"))).unwrap();

    let service = Service::start(&dir, proxy, &["--no-refresher"]);
    run_script(&queue_script, std::slice::from_ref(proxy));
    drop(service);
    for address in &addresses {
        assert!(TcpStream::connect(address).is_err(), "{address} still listens");
    }

    let _restarted = Service::start(&dir, proxy, &[]);
    run_script("client.lua", std::slice::from_ref(proxy));
}
