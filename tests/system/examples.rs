//! The programs in `examples/`, and the code on the pages about tasks and groups, as a user runs them.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, SystemTime};

use redis::cmd;

use crate::support::{Cluster, Process, connect, until};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const PATIENCE: Duration = Duration::from_secs(60);
const EVERY_MS: u64 = 200;

/// What the pages leave to their readers.
const PRELUDE: &str = r#"
import os, redis
server = redis.Redis.from_url(os.environ["REDIS_URL"], db=1)
redis.Redis, me, do = lambda: server, "me", server.execute_command
def send(data): print("sent", data.decode())
def change(token): print("changed")
def work_only_on(shares): print(len(shares), "shares"); do("GROUP.LEAVE", "crawlers", me, token)
"#;

#[test]
fn they_do_what_they_say() {
    let cluster = Cluster::start(1, &[&[1], &[1]], &[]);
    // Debian's packages are for its own Python, which need not be the first in the path.
    let has_redis = |python: &&str| {
        Command::new(python).args(["-c", "import redis"]).output().is_ok_and(|output| output.status.success())
    };
    let python = ["/usr/bin/python3", "python3"].into_iter().find(has_redis).expect("python3-redis is needed");
    let address = cluster.proxies[0].address.to_string();
    std::thread::scope(|scope| {
        for story in [jobs, tokens, periodic, leader, pages] {
            let mut terminal = Terminal::new(python, &address);
            scope.spawn(move || story(&mut terminal));
        }
    });
    cluster.end();
}

#[test]
fn each_demo_in_the_readme_proves_its_job_within_a_minute() {
    let readme = std::fs::read_to_string(format!("{ROOT}/README.md")).unwrap();
    let demos = Vec::from_iter(readme.split('`').filter_map(|code| code.strip_prefix("examples/demo ")));
    assert_eq!(demos, ["tokens", "repair", "leaders", "workers", "tenants"]);
    for demo in demos {
        let mut command = Command::new("timeout");
        command.args(["60", "examples/demo", demo]).current_dir(ROOT).env("PONTOON", crate::support::program());
        let output = command.env("PYTHONDONTWRITEBYTECODE", "1").output().unwrap();
        let is_proven = String::from_utf8_lossy(&output.stdout).lines().last().is_some_and(|it| it.starts_with("OK: "));
        assert!(output.status.success() && is_proven, "{demo}: {}", crate::support::printed(&output));
    }
}

fn jobs(terminal: &mut Terminal) {
    terminal.run(&["jobs.py", "put", "6", "oops", "7"]);
    (0..2).for_each(|_| terminal.start(&["jobs.py", "work"]));
    let mut said: Vec<String> = (0..5).map(|_| terminal.line().1).collect();
    said.sort();
    assert_eq!(
        said.join("; "),
        "6 squared is 36; 7 squared is 49; oops failed, try 1; oops failed, try 2; oops failed, try 3"
    );
    let connection = &mut connect(&terminal.address);
    until("only the bad job is left", || {
        let info: BTreeMap<String, u64> = cmd("TASK.INFO").arg("jobs").query(connection).unwrap();
        ((info["tasks"], info["failed"]) == (1, 1)).then_some(()).ok_or_else(|| format!("{info:?}"))
    });
}

fn tokens(terminal: &mut Terminal) {
    let mut chain = vec![terminal.run(&["tokens.py", "login", "alice"])];
    (0..2).for_each(|_| terminal.start(&["tokens.py", "refresh"]));
    // Each token is made of the one before, whichever refresher speaks first.
    let mut renewals = BTreeMap::new();
    let mut follow = |terminal: &mut Terminal, chain: &mut Vec<String>| {
        while !renewals.contains_key(&chain[chain.len() - 1]) {
            let (_, line) = terminal.line();
            let ["alice", old, new] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
            assert_eq!(renewals.insert(old.to_owned(), new.to_owned()), None, "{old} was renewed twice");
        }
        chain.push(renewals[&chain[chain.len() - 1]].clone());
    };
    (0..3).for_each(|_| follow(terminal, &mut chain));
    let read = terminal.run(&["tokens.py", "get", "alice"]);
    assert!(!chain[..3].contains(&read), "an old token is read");
    while !chain.contains(&read) {
        assert!(chain.len() < 100, "nobody made {read}");
        follow(terminal, &mut chain);
    }
}

fn periodic(terminal: &mut Terminal) {
    // Due, began, ended, and a time by which it was acknowledged.
    let mut runs: Vec<[u64; 4]> = Vec::new();
    let note = |runs: &mut Vec<_>, line: &str| {
        let numbers: Vec<u64> = line.split(' ').filter_map(|word| word.parse().ok()).collect();
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
        runs.extend(<[u64; 3]>::try_from(numbers).map(|[due, began, ended]| [due, began, ended, now]));
    };
    for (coming, going) in [(3, 0..0), (3, 0..0), (0, 0..3), (0, 3..6)] {
        (0..coming).for_each(|_| terminal.start(&["periodic.py"]));
        going.clone().for_each(|worker| terminal.terminate(worker));
        let (mut awaited, mut more_runs) = (coming + going.len(), if going.end == 6 { 0 } else { 4 });
        while awaited + more_runs > 0 {
            match terminal.line().1.as_str() {
                "ready" | ENDED => awaited -= 1,
                line => {
                    note(&mut runs, line);
                    more_runs = more_runs.saturating_sub((awaited == 0).into());
                }
            }
        }
    }
    runs.sort_unstable();
    for pair in runs.windows(2) {
        let ([due, _, ended, acknowledged], [next_due, next_began, ..]) = (pair[0], pair[1]);
        assert!(next_due > due && next_began >= ended, "twice: {pair:?}");
        // On a busy machine a run may last into the time of the next.
        assert!((next_due - due).is_multiple_of(EVERY_MS) && next_due <= acknowledged + EVERY_MS, "a gap: {pair:?}");
    }
}

fn leader(terminal: &mut Terminal) {
    ["one", "two", "three"].iter().for_each(|name| terminal.start(&["leader.sh", name]));
    let (mut gone, mut highest) = (Vec::new(), 0);
    while gone.len() < 3 {
        let (who, line) = terminal.line();
        let Some((_, token)) = line.split_once(" leads with token ").filter(|_| !gone.contains(&who)) else { continue };
        let token: u64 = token.parse().unwrap();
        assert!(token > highest, "{line}, after {highest}");
        let members: Vec<redis::Value> =
            cmd("GROUP.MEMBERS").arg("leader").query(&mut connect(&terminal.address)).unwrap();
        assert!(members.len() <= 2, "a round and one member: {members:?}");
        if gone.is_empty() {
            terminal.children[who].kill()
        } else {
            terminal.terminate(who)
        }
        gone.push(who);
        highest = token;
    }
}

fn pages(terminal: &mut Terminal) {
    let connection = &mut connect(&terminal.address);
    cmd("SELECT").arg(1).exec(connection).unwrap();
    let mut said = Vec::new();
    for page in ["docs/guides/tasks.md", "docs/guides/groups.md"] {
        let text = std::fs::read_to_string(format!("{ROOT}/{page}")).unwrap();
        for (language, code) in text.split("```").skip(1).step_by(2).filter_map(|block| block.split_once('\n')) {
            if language == "python" {
                said.push(terminal.run(&["-c", &format!("{PRELUDE}{code}")]));
                continue;
            }
            // Commands, each perhaps with a remark at some distance.
            for line in code.lines() {
                let words: Vec<&str> = line.split(' ').take_while(|word| !word.is_empty()).collect();
                cmd(words[0]).arg(&words[1..]).exec(connection).unwrap_or_else(|error| panic!("{line}: {error}"));
            }
        }
    }
    assert_eq!(said, ["sent hello\nchanged", "changed", "64 shares"]);
}

/// Stands for the end of a program's output.
const ENDED: &str = "(ended)";

/// Programs that run, and what they print.
struct Terminal {
    python: &'static str,
    address: String,
    children: Vec<Process>,
    sender: Sender<(usize, String)>,
    lines: Receiver<(usize, String)>,
}

impl Terminal {
    fn new(python: &'static str, address: &str) -> Self {
        let (sender, lines) = channel();
        Self { python, address: address.to_owned(), children: Vec::new(), sender, lines }
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(if args[0].ends_with(".sh") { "bash" } else { self.python });
        command
            .args(args)
            .current_dir(format!("{ROOT}/examples"))
            .env("REDIS_URL", format!("redis://{}", self.address));
        command.env("LIFETIME_MS", "800").env("EVERY_MS", EVERY_MS.to_string());
        command
    }

    /// Runs a program to its end, and returns what it has printed.
    fn run(&self, args: &[&str]) -> String {
        let output = self.command(args).output().unwrap();
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    fn start(&mut self, args: &[&str]) {
        let mut child = Process::spawn(self.command(args).stdout(Stdio::piped()));
        let (who, sender, out) = (self.children.len(), self.sender.clone(), child.child.stdout.take().unwrap());
        let lines = BufReader::new(out).lines().map_while(Result::ok).chain([ENDED.to_owned()]);
        std::thread::spawn(move || lines.for_each(|line| _ = sender.send((who, line))));
        self.children.push(child);
    }

    fn terminate(&self, who: usize) {
        self.children[who].signal("TERM");
    }

    /// The next line of any program, and which one that is.
    fn line(&self) -> (usize, String) {
        self.lines.recv_timeout(PATIENCE).expect("a program prints something")
    }
}

#[test]
fn the_feed_consumer_keeps_its_table_equal_while_it_is_killed() {
    use std::os::unix::process::CommandExt;

    use redis::Commands;

    let cluster = Cluster::start(1, &[&[1], &[1]], &[]);
    let programs = std::path::Path::new(crate::support::program()).parent().unwrap().display().to_string();
    let command = |program: &str| {
        let mut command = Command::new(program);
        command.env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap())).current_dir(&cluster.dir);
        command
    };
    let _backup = Process::spawn(command("pontoon").args(["backup", "backup", "--follow", "--every", "100ms"]));
    crate::support::until_true("a manifest", || cluster.data("backup/manifest").exists());
    let table = || {
        let query = "import sqlite3; print(sqlite3.connect('copy.db').execute('SELECT key, value FROM keys ORDER BY key').fetchall())";
        String::from_utf8(command("python3").args(["-c", query]).output().unwrap().stdout).unwrap()
    };
    let (mut client, mut values) = (cluster.connect(), BTreeMap::new());
    for round in 0..8_u64 {
        let mut consumer = command(&format!("{ROOT}/examples/feed_to_sqlite.py"));
        let consumer = Process::spawn(consumer.args(["copy.db", "backup"]).process_group(0));
        for turn in 0..100 + round * 37 % 150 {
            let key = format!("k{}", (turn * 7 + round) % 90);
            if turn % 5 == 0 {
                client.del::<_, ()>(&key).unwrap();
                values.remove(&key);
            } else {
                values.insert(key.clone(), client.incr::<_, _, u64>(&key, 1).unwrap());
            }
        }
        if round % 4 == 3 {
            let rows = Vec::from_iter(values.iter().map(|(key, value)| format!("('{key}', '\"{value}\"')"))).join(", ");
            until("an equal table", || {
                Some(table()).filter(|it| !it.contains(&format!("[{rows}]"))).map_or(Ok(()), Err)
            });
        }
        // SAFETY: the call takes no pointers, and the consumer leads a process group of its own.
        unsafe { libc::killpg(consumer.id() as libc::pid_t, libc::SIGKILL) };
    }
    cluster.end();
}
