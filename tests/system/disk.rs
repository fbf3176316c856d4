//! Full and failing disks: the node reports the location, the others continue, and no acknowledged write is lost.
//!
//! Needs the right to mount a tmpfs (root) and `strace`; without them the tests fail and say so.

use std::fs;
use std::io::{BufRead, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use crate::support::{
    Cluster, ConfigFile, Process, await_rebuilt, check_all, config_text, free_ports, newest, under_load, until, verify,
    wipe,
};

const ALL: &[usize] = &[1, 2, 3];
const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// Room for one segment of the log, and not for a second one.
const SMALL_MIB: u32 = 80;
/// A node that was just started trusts its disk after fewer writes, if all of them were quick.
const WRITES_UNTIL_TRUST: usize = 30;

/// A small file system, for as long as this lives.
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(at: &Path) -> Self {
        Self::mount_of(SMALL_MIB, at)
    }

    pub fn mount_of(mib: u32, at: &Path) -> Self {
        fs::create_dir_all(at).unwrap();
        Self::run(&["-t", "tmpfs", "-o", &format!("size={mib}m"), "tmpfs"], at);
        Self(at.to_path_buf())
    }

    /// Leaves no byte, not even what the node keeps back.
    fn fill(&self) {
        fs::remove_file(self.0.join("reserve")).unwrap();
        let mut filler = fs::File::create(self.0.join("filler")).unwrap();
        while filler.write_all(&[1; 4096]).is_ok() {}
    }

    fn make_room(&self) {
        Self::run(&["-o", "remount,size=400m"], &self.0);
    }

    fn run(args: &[&str], at: &Path) {
        let output = Command::new("mount").args(args).arg(at).output().expect("`mount` is there");
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "this test must be able to mount a tmpfs, which takes root: {error}");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// Makes a system call of a running process fail from now on.
pub struct Fault {
    _strace: Process,
}

impl Fault {
    fn inject(process: &Process, call: &str) -> Self {
        Self::attach(&["-f", "-p", &process.id().to_string()], call, "error=EIO")
    }

    /// Makes it take so long instead.
    pub fn delay(process: &Process, call: &str, ms: u32) -> Self {
        Self::attach(&["-f", "-p", &process.id().to_string()], call, &format!("delay_exit={}", ms * 1000))
    }

    /// The same for one thread alone.
    fn inject_in(process: &Process, thread: &str, call: &str) -> Self {
        let tasks = fs::read_dir(format!("/proc/{}/task", process.id())).unwrap().map(|task| task.unwrap().path());
        let is_it = |task: &PathBuf| fs::read_to_string(task.join("comm")).is_ok_and(|name| name.trim() == thread);
        let found = tasks.into_iter().find(is_it).unwrap();
        Self::attach(&["-p", found.file_name().unwrap().to_str().unwrap()], call, "error=EIO")
    }

    fn attach(whom: &[&str], call: &str, fault: &str) -> Self {
        let mut command = Command::new("strace");
        command.args(whom).args(["-e", &format!("trace={call}"), "-e", &format!("inject={call}:{fault}")]);
        let mut strace = Process::spawn(command.args(["-o", "/dev/null"]).stderr(Stdio::piped()));
        let mut lines = BufReader::new(strace.child.stderr.take().unwrap()).lines().map_while(Result::ok);
        let first = lines.next().unwrap_or_default();
        assert!(first.contains("attached"), "strace must be able to attach to a process of ours: {first}");
        // Whatever else it says must not fill the pipe.
        std::thread::spawn(move || lines.for_each(drop));
        Self { _strace: strace }
    }
}

fn set(connection: &mut redis::Connection, key: impl redis::ToRedisArgs, value: &[u8]) {
    redis::cmd("SET").arg(key).arg(value).query::<String>(connection).unwrap();
}

/// More than a segment of the log takes. Every write must succeed.
fn write_much(connection: &mut redis::Connection) {
    let value = vec![b'v'; 1 << 20];
    (0..70).for_each(|number| set(connection, format!("big:{}", number % 20), &value));
}

/// The line in which a node said why it stopped, the last time.
fn last_words(log: &str) -> &str {
    log.lines().rfind(|line| line.contains("node stopped")).unwrap_or_else(|| panic!("{log}"))
}

#[test]
fn a_full_disk_lets_its_node_fall_behind_alone_until_there_is_room() {
    let mut cluster = Cluster::start(3, &[ALL], &["--snapshot-entries", "40"]);
    wipe(&mut cluster, "n2");
    let disk = SmallDisk::mount(&cluster.data("n2"));
    cluster.start_node("n2");
    await_rebuilt(&cluster, "n2", &["a"]);
    let mut connection = cluster.connect();
    until("the disk is full", || {
        write_much(&mut connection);
        let log = cluster.log("n2");
        if log.contains("the disk is full, and its replicas fall behind") { Ok(()) } else { Err(log) }
    });
    write_much(&mut connection);
    let status = String::from_utf8(cluster.run(&["status"]).stdout).unwrap();
    assert!(status.contains("its disk is nearly full"), "{status}");
    assert!(cluster.nodes.get_mut("n2").unwrap().ended().is_none());
    disk.make_room();
    cluster.await_health();
    assert!(!cluster.log("n2").contains("node stopped"));
    cluster.end();
}

#[test]
fn while_all_disks_are_full_writes_are_refused_and_reads_and_deletions_go_on() {
    fill_all_disks_and_delete("");
}

#[test]
fn deleting_cold_keys_makes_room_on_full_disks() {
    fill_all_disks_and_delete("[memory]\nlimit = '4mb'\ndisk = '1gb'\n");
}

fn fill_all_disks_and_delete(memory: &str) {
    let text = config_text(1, &free_ports(3), &[ALL]) + memory;
    let mut cluster = Cluster::start_with(3, &text, &["--log-segment-bytes", "4mb"]);
    let mut disks = Vec::new();
    for node in NODES {
        wipe(&mut cluster, node);
        disks.push(SmallDisk::mount_of(110, &cluster.data(node)));
        cluster.start_node(node);
        await_rebuilt(&cluster, node, &["a"]);
    }
    let mut connection = cluster.connect();
    let value = vec![b'v'; 100_000];
    let write = |connection: &mut redis::Connection, number: usize| {
        redis::cmd("SET").arg(number).arg(&value).query::<String>(connection)
    };
    let (taken, error) = (0..2000).find_map(|number| Some((number, write(&mut connection, number).err()?))).unwrap();
    assert!(error.to_string().contains("nothing was changed") && error.code() == Some("MISCONF"), "{error}");
    // All at once, and each gets its answer.
    let mut pipe = redis::pipe();
    for number in 0..500 {
        pipe.cmd("SET").arg("more").arg(number);
    }
    assert!(pipe.query::<()>(&mut connection).is_err());
    let read = |connection: &mut redis::Connection, number: usize| {
        redis::cmd("GET").arg(number).query::<Option<Vec<u8>>>(connection).unwrap()
    };
    assert!((0..taken).all(|number| read(&mut connection, number).as_ref() == Some(&value)));
    assert!(NODES.iter().all(|node| cluster.nodes.get_mut(*node).unwrap().ended().is_none()));
    // What was deleted makes room, on every disk.
    (10..taken).for_each(|number| redis::cmd("DEL").arg(number).exec(&mut connection).unwrap());
    until("there is room", || write(&mut connection, 10).map_err(|error| error.to_string()));
    assert!((0..=10).all(|number| read(&mut connection, number).as_ref() == Some(&value)));
    cluster.end();
}

#[test]
fn a_full_disk_lets_its_node_serve_through_an_edit_which_it_follows_when_there_is_room() {
    let mut cluster = Cluster::start(3, &[ALL], &[]);
    wipe(&mut cluster, "n2");
    let disk = SmallDisk::mount(&cluster.data("n2"));
    cluster.start_node("n2");
    await_rebuilt(&cluster, "n2", &["a"]);
    disk.fill();
    let mut file = ConfigFile::of(&cluster, 3, &[("a", ALL)]);
    file.shards.push(("b", ALL.to_vec()));
    file.save(&cluster);
    until("the node says what it waits for", || {
        let log = cluster.log("n2");
        if log.contains("no replica can be added or removed here") { Ok(()) } else { Err(log) }
    });
    let mut connection = cluster.connect();
    (0..20).for_each(|number| set(&mut connection, number, b"v"));
    assert!(cluster.nodes.get_mut("n2").unwrap().ended().is_none());
    disk.make_room();
    file.await_done(&cluster);
    cluster.await_health();
    assert!(!cluster.log("n2").contains("node stopped"));
    cluster.end();
}

#[test]
fn a_state_without_room_on_the_disk_leaves_its_node_serve_and_comes_when_there_is() {
    let mut cluster = Cluster::start(3, &[ALL, ALL], &["--snapshot-entries", "40"]);
    let mut connection = cluster.connect();
    // More than the small disk takes besides the log, in one of two shards.
    let value = vec![b'v'; 1 << 20];
    (0..60).for_each(|number| set(&mut connection, format!("{{big}}:{}", number % 30), &value));
    let [large, small] = if cluster.shard_of("{big}") == "a" { ["a", "b"] } else { ["b", "a"] };
    wipe(&mut cluster, "n2");
    let disk = SmallDisk::mount(&cluster.data("n2"));
    let began = Instant::now();
    cluster.start_node("n2");
    until("the state does not fit", || {
        let log = cluster.log("n2");
        let is_told = |line: &str| {
            line.contains("a received snapshot cannot be stored") && line.contains("No space left on device")
        };
        if log.lines().any(is_told) { Ok(()) } else { Err(log) }
    });
    let role = |shard| {
        let replicas = cluster.shard(shard)["replicas"].clone();
        replicas.as_array().unwrap().iter().find(|replica| replica["node"] == "n2").unwrap()["role"].clone()
    };
    until("the other shard is whole", || {
        if role(small) == "follower" { Ok(()) } else { Err(format!("{}: {}", role(small), cluster.log("n2"))) }
    });
    assert_ne!(role(large), "follower");
    disk.make_room();
    await_rebuilt(&cluster, "n2", &["a", "b"]);
    let tries = ["n1", "n3"].map(|node| cluster.log(node).matches("snapshot not sent").count()).iter().sum::<usize>();
    let seconds = began.elapsed().as_secs() as usize;
    assert!(
        (1..=2 * seconds + 3).contains(&tries),
        "a state that is refused is sent again {tries} times in {seconds} s"
    );
    cluster.await_health();
    cluster.end();
}

#[test]
fn a_full_disk_of_one_node_leaves_the_others_of_a_dev_cluster_serve() {
    let dir = tempfile::tempdir().unwrap();
    let (data, listen) = (dir.path().join("data"), format!("127.0.0.1:{}", free_ports(1)[0]));
    let args = ["dev", "--data", data.to_str().unwrap(), "--listen", &listen];
    let connect = || redis::Client::open(format!("redis://{listen}/")).unwrap().get_connection().unwrap();
    let mut process = Process::start(&args, &dir.path().join("first.log")).unwrap();
    set(&mut connect(), "before", b"v");
    process.signal("INT");
    assert_eq!(process.wait(), Some(0));
    fs::remove_dir_all(data.join("n2")).unwrap();
    let disk = SmallDisk::mount(&data.join("n2"));
    let log = dir.path().join("second.log");
    let mut process = Process::start(&[&args[..], &["--log-level", "info"]].concat(), &log).unwrap();
    let mut connection = connect();
    let text = || fs::read_to_string(&log).unwrap();
    until("the node is rebuilt", || match text().matches("votes in the place of").count() {
        3 => Ok(()),
        _ => Err(text()),
    });
    let value = vec![b'v'; 1 << 20];
    until("the disk is full", || {
        set(&mut connection, "big", &value);
        if text().contains("the disk is full") { Ok(()) } else { Err(text()) }
    });
    (0..20).for_each(|number| set(&mut connection, number, b"v"));
    assert_eq!(redis::cmd("GET").arg("before").query::<String>(&mut connection).unwrap(), "v");
    process.signal("INT");
    assert_eq!(process.wait(), Some(0));
    disk.make_room();
    let process = Process::start(&args, &dir.path().join("third.log")).unwrap();
    verify(&data.join("shards.toml"));
    drop(process);
}

#[test]
fn a_disk_that_fails_stops_its_node_alone() {
    let mut cluster = Cluster::start(3, &[ALL], &[]);
    let mut connection = cluster.connect();
    for (call, complaint) in [("fdatasync", "cannot sync at byte"), ("pwrite64", "cannot write at byte")] {
        let leader = cluster.leader("a");
        let follower = ["n1", "n2", "n3"].into_iter().find(|name| **name != *leader).unwrap();
        let fault = Fault::inject(&cluster.nodes[follower], call);
        (0..50).for_each(|number| set(&mut connection, number, call.as_bytes()));
        assert_eq!(cluster.nodes.get_mut(follower).unwrap().wait(), Some(1));
        drop(fault);
        let log = cluster.log(follower);
        let words = last_words(&log);
        let place = cluster.data(follower).join("log");
        assert!(words.contains(place.to_str().unwrap()) && words.contains(complaint), "{words}");
        assert!(words.contains("restart the node if the disk is healthy"), "{words}");
        cluster.start_node(follower);
        cluster.await_health();
    }
    // And where the failing one leads.
    let written = under_load(&mut cluster, |cluster| {
        let leader = cluster.leader("a");
        let _fault = Fault::inject(&cluster.nodes[&leader], "fdatasync");
        assert_eq!(cluster.nodes.get_mut(&leader).unwrap().wait(), Some(1));
        cluster.start_node(&leader);
        cluster.await_health();
    });
    check_all(&cluster, &written);
    cluster.end();
}

/// The thread that sends messages also writes small batches. Messages that wait for such a batch must not be sent if
/// its sync failed.
#[test]
fn a_disk_that_fails_under_a_small_batch_stops_its_node_too() {
    // With one thread, small batches are written by the main thread, which the fault can single out.
    let mut cluster = Cluster::start(3, &[ALL], &["--threads", "1"]);
    let mut connection = cluster.connect();
    let mut written = 0;
    for leads in [false, true] {
        // Use freshly started nodes each time: after a slow write, which is common on a busy machine, a node takes long
        // to trust its disk again.
        let stopped = (0..30).find_map(|_| {
            let mut write = |count| {
                (written..written + count).for_each(|number| set(&mut connection, number, b"v"));
                written += count;
            };
            write(WRITES_UNTIL_TRUST);
            let leader = cluster.leader("a");
            let name = NODES.into_iter().find(|name| (**name == *leader) == leads).unwrap();
            // The thread that is there for large batches, and for slow disks, goes on.
            let fault = Fault::inject_in(&cluster.nodes[name], &format!("node-{name}"), "fdatasync");
            let node = cluster.nodes.get_mut(name).unwrap();
            let stopped = (0..50).find_map(|_| {
                write(1);
                node.ended()
            });
            drop(fault);
            let code = stopped.map(|()| node.wait());
            let stopped = code.map(|code| (name, code, cluster.log(name)));
            NODES.into_iter().for_each(|name| cluster.nodes.get_mut(name).unwrap().kill());
            NODES.into_iter().for_each(|name| cluster.start_node(name));
            cluster.await_health();
            stopped
        });
        let (name, code, log) = stopped.expect("a disk that is not much too slow for this test, and nodes that stop");
        assert_eq!(code, Some(1), "{name}");
        let words = last_words(&log);
        assert!(words.contains("cannot sync at byte"), "{words}");
    }
    let found: Vec<Option<String>> =
        redis::cmd("MGET").arg((0..written).collect::<Vec<_>>()).query(&mut connection).unwrap();
    assert!(found.iter().all(|value| value.as_deref() == Some("v")));
    cluster.end();
}

#[test]
fn a_file_that_cannot_be_read_is_named() {
    let mut cluster = Cluster::start(3, &[ALL], &[]);
    set(&mut cluster.connect(), "k", b"v");
    cluster.await_health();
    cluster.nodes.get_mut("n3").unwrap().kill();
    let data = cluster.data("n3");
    let files =
        [data.join("identity"), newest(&data.join("log"), ".log"), newest(&data.join("snapshots"), ".snapshot")];
    for file in files {
        let file = file.to_str().unwrap();
        // The node stays our child, so it ends with the test whatever happens.
        let under = ["strace", "-D", "-f", "-qq", "-o", "/dev/null", "-P", file, "-e", "inject=pread64:error=EIO"];
        let error = cluster.try_start_node_under(&under, "n3").err().expect("a node that cannot read must not start");
        let words =
            error.lines().rfind(|line| line.contains("cannot read at byte")).unwrap_or_else(|| panic!("{error}"));
        assert!(words.contains(file) && words.contains("os error 5"), "{words}");
        assert!(error.starts_with("exit status: 1"), "{error}");
    }
    cluster.start_node("n3");
    cluster.end();
}
