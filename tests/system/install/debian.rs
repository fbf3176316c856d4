//! The Debian package, from its installation to its purge, with the steps of `docs/operations/install.md`.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Command, Stdio};

use super::{PACKAGING, Running, await_backup, log_in, on_own_machine, package, sh};
use crate::network;
use crate::support::{PATIENCE, await_unready, probe, until};

/// A unit that runs, and what it tells systemd.
struct Unit {
    process: Running,
    told: UnixDatagram,
}

impl Unit {
    /// As `systemctl start`: returns when the process says so.
    fn start(name: &str) -> Self {
        let (file, instance) =
            name.split_once('@').map_or((name.to_owned(), ""), |(file, it)| (format!("{file}@"), it));
        let text = fs::read_to_string(format!("/lib/systemd/system/{file}.service")).unwrap();
        let text = text.replace("%i", instance).replace("%H", "machine");
        let all = |key: &'static str| text.lines().filter_map(move |line| line.strip_prefix(key)?.strip_prefix('='));
        let one = |key| all(key).next_back().unwrap_or_else(|| panic!("{name} has no {key}"));
        let (user, socket) = (one("User"), format!("/run/{name}"));
        let _ = fs::remove_file(&socket);
        let told = UnixDatagram::bind(&socket).unwrap();
        told.set_read_timeout(Some(PATIENCE)).unwrap();
        sh(&format!("chown {user} {socket}; install -d -o {user} /var/lib/{}", one("StateDirectory")));
        let mut writable = vec![format!("/var/lib/{}", one("StateDirectory"))];
        for directory in all("RuntimeDirectory") {
            sh(&format!("install -d -o {user} /run/{directory}"));
            writable.push(format!("/run/{directory}"));
        }
        let files = all("EnvironmentFile").filter_map(|path| fs::read_to_string(path.trim_start_matches('-')).ok());
        let files: String = files.collect();
        let variables = all("Environment").chain(files.lines()).map(|line| line.split_once('=').unwrap());
        assert_eq!(one("ProtectSystem"), "strict");
        let mut command = protected(user, &writable);
        command.args(one("ExecStart").split(' ')).envs(variables).env("NOTIFY_SOCKET", socket);
        let unit = Self { process: Running::start(command.stdout(Stdio::null())), told };
        if one("Type") != "exec" {
            assert_eq!(one("Type"), "notify");
            unit.await_word("READY=1");
        }
        unit
    }

    fn await_word(&self, word: &str) {
        let mut news = [0; 512];
        loop {
            let length = self.told.recv(&mut news).unwrap_or_else(|error| panic!("{word}: {error}"));
            if String::from_utf8_lossy(&news[..length]).lines().any(|line| line == word) {
                return;
            }
        }
    }

    fn stop(mut self) {
        self.process.terminate();
        self.await_word("STOPPING=1");
    }
}

/// Runs its arguments as `user`, with system directories that are read-only except for `writable`, as under `ProtectSystem=strict`.
fn protected(user: &str, writable: &[String]) -> Command {
    let script = format!(
        "for path in {}; do mount --bind $path $path; done
         for path in /etc /usr /var /run; do mount -o remount,bind,ro $path; done
         exec setpriv --reuid {user} --regid {user} --clear-groups --pdeathsig keep \"$@\"",
        writable.join(" ")
    );
    let mut command = Command::new("/usr/bin/unshare");
    command.args(["-m", "/bin/sh", "-ec", &script, "sh"]).env_clear().current_dir("/");
    command
}

fn pontoon(line: &str) -> String {
    sh(&format!("cd /etc/pontoon; /usr/bin/pontoon {line}"))
}

/// Every command has its page, and is known to three shells.
fn check_manuals() {
    let help = pontoon("--help");
    let commands = help.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    let commands: Vec<&str> = commands.filter_map(|line| line.split_whitespace().next()).collect();
    assert!(commands.contains(&"node"));
    let files =
        "bash-completion/completions/pontoon zsh/vendor-completions/_pontoon fish/vendor_completions.d/pontoon.fish";
    let scripts = files.split(' ').map(|file| fs::read_to_string(format!("/usr/share/{file}")).unwrap());
    let pages = sh("zcat /usr/share/man/man1/pontoon*.1.gz");
    for text in scripts.chain([pages.replace("\\-", "-")]) {
        assert!(commands.iter().all(|command| text.contains(command)) && text.contains("drain-delay-ms"));
        assert!(!text.contains("leaked"));
    }
    for command in commands.iter().filter(|command| **command != "help").chain(&["reshard-add-node"]) {
        assert!(pages.contains(&format!("\n.TH pontoon-{command} 1 ")), "{command}");
    }
    assert!(pages.contains("PONTOON_DATA"));
    let complete = "COMP_WORDS=(pontoon node --disk); COMP_CWORD=2; _pontoon pontoon --disk node; echo $COMPREPLY";
    assert_eq!(sh(&format!("bash -c '. /usr/share/bash-completion/completions/pontoon; {complete}'")), "--disk-lost");
}

#[test]
fn the_package_runs_a_closed_cluster_and_never_takes_its_data() {
    on_own_machine(|_| {
        let install = format!("dpkg --install '{}'", package().display());
        sh(&install);
        check_manuals();
        assert!(sh("dpkg-query -W -f '${Depends}' pontoon").contains("ca-certificates"));
        let units = "pontoon-node@n1.service pontoon-proxy.service pontoon-page.service pontoon-backup.service \
                     pontoon-mirror.service pontoon-standby.service";
        let remarks = sh(&format!("systemd-analyze verify --man=no {units} 2>&1"));
        assert!(!remarks.contains("pontoon"), "{remarks}");

        pontoon("secret");
        assert_eq!(sh("stat -c '%a %U %G' /etc/pontoon/*"), "640 root pontoon\n640 root pontoon");
        let mut nodes = ["n1", "n2", "n3"].map(|name| Unit::start(&format!("pontoon-node@{name}"))).map(Some);
        fs::write("/etc/pontoon/proxy.env", "PONTOON_UNIX_SOCKET=/run/pontoon/redis.sock\n").unwrap();
        let proxy = Unit::start("pontoon-proxy");
        await_unready("127.0.0.1:9001", "/readyz", "no cluster yet");
        pontoon("init");
        let mut client = log_in("127.0.0.1:6379", "shop", &pontoon("user add shop '~shop:*'"));
        redis::cmd("SET").arg("shop:1").arg("kept").exec(&mut client).unwrap();
        assert!(sh("redis-cli -s /run/pontoon/redis.sock GET shop:1").starts_with("NOAUTH"));
        assert!(pontoon("status").contains("plain links are refused"));

        let destination = "/var/lib/pontoon-backup/cluster";
        fs::write("/etc/pontoon/backup.env", format!("PONTOON_BACKUP_URL={destination}\n")).unwrap();
        let mut backup = Unit::start("pontoon-backup");
        await_backup(destination);
        backup.process.terminate();

        let _page = Unit::start("pontoon-page");
        let key = fs::read_to_string("/var/lib/pontoon-page/key").unwrap();
        let answer = |key: &str| probe("127.0.0.1:7379", &format!("/?key={key}")).err().unwrap_or_default();
        assert!(answer("none").contains(" 403 ") && !answer(key.trim()).contains(" 403 "));

        // What the command says to type next is enough.
        let said = pontoon("reshard add-node big 127.0.0.1:7101 --cores 2 --yes");
        let units = said.lines().find_map(|line| line.trim().strip_prefix("systemctl enable --now ")).unwrap();
        let _cores: Vec<Unit> = units.split(' ').map(Unit::start).collect();
        for admin in ["127.0.0.1:9101", "127.0.0.1:9102", "127.0.0.1:9379"] {
            until("it is ready", || probe(admin, "/readyz"));
        }
        // The new nodes take their share of the replicas.
        until("nothing is left to move", || {
            let plan = pontoon("autopilot plan");
            if plan.contains("nothing would move") { Ok(()) } else { Err(plan) }
        });
        pontoon("status --watch --until-settled");

        let file = fs::read("/etc/pontoon/shards.toml").unwrap();
        assert!(sh(&install).contains("nothing was restarted"));
        // A restart is over when the next node may go.
        nodes[0].take().unwrap().stop();
        fs::write("/etc/pontoon/node-n1.env", "PONTOON_ADMIN_LISTEN=127.0.0.1:9999\n").unwrap();
        nodes[0] = Some(Unit::start("pontoon-node@n1"));
        let answer = probe("127.0.0.1:9999", "/readyz");
        // An election may have begun since.
        assert!(answer.as_ref().err().is_none_or(|answer| answer.contains("has no leader")), "{answer:?}");
        assert_eq!(redis::cmd("GET").arg("shop:1").query::<String>(&mut client).unwrap(), "kept");
        proxy.stop();

        sh("dpkg --purge pontoon");
        assert!(!Path::new("/usr/bin/pontoon").exists() && Path::new("/var/lib/pontoon/n1/identity").exists());
        assert_eq!(fs::read("/etc/pontoon/shards.toml").unwrap(), file);
    });
}

#[test]
fn a_node_with_a_full_disk_finishes_starting_so_that_the_proxy_can_start() {
    on_own_machine(|_| {
        sh(&format!("dpkg --install '{}'", package().display()));
        let disk = "/var/lib/pontoon/n3";
        fs::create_dir_all(disk).unwrap();
        network::mount_memory(Path::new(disk), 200 << 20);
        fs::write("/etc/pontoon/node.env", "PONTOON_LOG_SEGMENT_BYTES=1048576\n").unwrap();
        pontoon("secret");
        let _others = ["pontoon-node@n1", "pontoon-node@n2"].map(Unit::start);
        let node = Unit::start("pontoon-node@n3");
        let proxy = Unit::start("pontoon-proxy");
        pontoon("init");
        let password = pontoon("user add shop '~shop:*'");
        let mut client = log_in("127.0.0.1:6379", "shop", &password);
        until("n3 is ready", || probe("127.0.0.1:9003", "/readyz"));

        // The node misses 15 MiB, and has 6 MiB of free space.
        node.stop();
        sh(&format!("fallocate -l $(($(df -k --output=avail {disk} | tail -1) - 6144))K {disk}/other"));
        let value = "x".repeat(256 << 10);
        for number in 0..60 {
            redis::cmd("SET").arg(format!("shop:{number}")).arg(&value).exec(&mut client).unwrap();
        }
        proxy.stop();

        let _node = Unit::start("pontoon-node@n3");
        let _proxy = Unit::start("pontoon-proxy");
        let mut client = log_in("127.0.0.1:6379", "shop", &password);
        redis::cmd("SET").arg("shop:0").arg("served").exec(&mut client).unwrap();
        await_unready("127.0.0.1:9003", "/readyz", "the disk lacks free space");
        fs::remove_file(format!("{disk}/other")).unwrap();
        until("n3 has caught up", || probe("127.0.0.1:9003", "/readyz"));
    });
}

#[test]
fn at_shutdown_the_proxy_stops_before_the_backup_and_the_backup_before_the_nodes() {
    // Units stop in the reverse of their start order.
    for (earlier, later) in [("node@", "backup"), ("backup", "proxy")] {
        let unit = fs::read_to_string(format!("{PACKAGING}/debian/pontoon-{earlier}.service")).unwrap();
        assert!(unit.contains(&format!("\nBefore=pontoon-{later}.service\n")), "{unit}");
    }
}
