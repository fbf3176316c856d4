//! Installs and runs the contents of `packaging/`. The test stands in for systemd, a container engine and Kubernetes.
//!
//! Each test has its own network, and its own temporary copies of `/etc`, `/usr` and `/var`.

mod debian;
mod helm;
mod hook;
mod kubernetes;
mod update_nodes;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use serde_json::Value;

use crate::network;
use crate::support::{Process, pontoon, printed, program, until};

const PACKAGING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging");

/// Runs a script that must succeed; returns what it prints.
fn sh(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().unwrap();
    let (text, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{script}\n{text}\n{errors}");
    text.trim_end().to_owned()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is no text"))
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The documents of a YAML file.
fn yaml(path: &Path) -> Vec<Value> {
    let script = "import json, sys, yaml; print(json.dumps(list(yaml.safe_load_all(sys.stdin))))";
    serde_json::from_str(&sh(&format!("/usr/bin/python3 -c '{script}' < '{}'", path.display()))).unwrap()
}

/// The package of the program that was built with the tests, by somebody with a password in the environment.
fn package() -> &'static Path {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    BUILT.get_or_init(|| {
        let to = concat!(env!("CARGO_TARGET_TMPDIR"), "/debian");
        let variables =
            "DPKG_DEB_COMPRESSOR_TYPE=none PONTOON_REDIS_PASSWORD=leaked PONTOON_CONFIG=leaked PONTOON_DATA=";
        sh(&format!("rm -rf '{to}'; {variables} '{PACKAGING}/debian/build' '{}' '{to}'", program())).into()
    })
}

/// Runs a test on an isolated machine, with an empty directory.
fn on_own_machine(story: impl FnOnce(&Path) + Send) {
    let dir = tempfile::tempdir().unwrap();
    package();
    let tell = || {
        network::enter();
        network::mount_memory(dir.path(), 4 << 30);
        // Without /run the package's scripts find no systemd to talk to.
        sh(&format!(
            "cd '{}'
             for top in etc usr var; do
               mkdir $top $top.work
               mount -t overlay -o lowerdir=/$top,upperdir=$PWD/$top,workdir=$PWD/$top.work overlay /$top
             done
             mount -t tmpfs tmpfs /run
             rm -f /etc/resolv.conf /etc/dpkg/dpkg.cfg.d/*
             echo no-triggers > /etc/dpkg/dpkg.cfg.d/quick",
            dir.path().display()
        ));
        story(dir.path());
    };
    std::thread::scope(|scope| scope.spawn(tell).join().unwrap());
}

/// A process that ends with the test. What it logs goes where the test's output does.
struct Running(Process);

impl Running {
    fn start(command: &mut Command) -> Self {
        // As in all tests: a machine that runs them concurrently can stall for seconds.
        Self(Process::spawn(command.env("PONTOON_DEADLINE_MS", "10000").env("PONTOON_LOG_LEVEL", "error")))
    }

    /// It has to end well.
    fn wait(&mut self) {
        let status = until("its end", || self.0.child.try_wait().unwrap().ok_or_else(String::new));
        assert!(status.success(), "{status}");
    }

    fn terminate(&mut self) {
        self.0.signal("TERM");
        self.wait();
    }
}

/// Waits until a directory holds a backup that can be restored.
fn await_backup(destination: &str) {
    until("a full copy", || {
        let checked = pontoon().args(["backup", destination, "--check"]).output().unwrap();
        if checked.status.success() { Ok(()) } else { Err(printed(&checked)) }
    });
}

/// Logs in at a proxy, which lets nobody in who does not.
fn log_in(address: &str, user: &str, password: &str) -> redis::Connection {
    let client = redis::Client::open(format!("redis://{user}:{password}@{address}/")).unwrap();
    let connection = until("a login", || client.get_connection().map_err(|error| error.to_string()));
    let stranger = sh(&format!("redis-cli -u redis://{address} GET k"));
    assert!(stranger.starts_with("NOAUTH"), "{stranger}");
    connection
}
