//! What the operating system and the metrics count for a running node. None of it needs root, or slows the node down.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use crate::support::processes::Running;

/// The CPU time of all threads. `/proc/PID/stat` has steps of 10 ms, which is too coarse for an idle node.
pub fn process_cpu(node: &Running) -> Duration {
    let (mut clock, mut time) = (0, libc::timespec { tv_sec: 0, tv_nsec: 0 });
    // SAFETY: each call writes one value, which outlives it.
    let is_read = unsafe {
        libc::clock_getcpuclockid(node.pid() as libc::pid_t, &raw mut clock) == 0
            && libc::clock_gettime(clock, &raw mut time) == 0
    };
    assert!(is_read, "a node has exited: {}", node.last_words());
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// The CPU time of the node's main thread. Threads are listed oldest first, so one that inherited its name comes later.
pub fn main_thread_cpu(node: &Running) -> Duration {
    let tasks = std::fs::read_dir(format!("/proc/{}/task", node.pid())).expect("the node runs");
    let mut tasks = tasks.flatten().map(|task| task.path());
    let main =
        tasks.find(|task| std::fs::read_to_string(task.join("comm")).is_ok_and(|name| name.starts_with("node-")));
    let stat = std::fs::read_to_string(main.expect("a main thread").join("schedstat")).expect("scheduler statistics");
    Duration::from_nanos(stat.split(' ').next().and_then(|nanos| nanos.parse().ok()).expect("a run time"))
}

/// The TCP segments with data that the open sockets of these processes have sent. Nodes disable Nagle's algorithm, so on loopback each
/// write of up to 64 KiB is one segment.
pub fn socket_writes(nodes: &[Running]) -> u64 {
    let output = Command::new("ss").arg("-tinpHO").output().expect("ss (Debian: iproute2) is installed");
    let text = String::from_utf8_lossy(&output.stdout);
    let own = text.lines().filter(|line| nodes.iter().any(|node| line.contains(&format!("pid={},", node.pid()))));
    let counts = own.flat_map(str::split_whitespace).filter_map(|word| word.strip_prefix("data_segs_out:"));
    counts.map(|count| count.parse::<u64>().expect("a count")).sum()
}

/// How often the node with this admin port has synced its log.
pub fn log_syncs(admin_port: u16) -> u64 {
    let (mut stream, mut text) = (TcpStream::connect(("127.0.0.1", admin_port)).expect("it listens"), String::new());
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n").expect("it reads");
    stream.read_to_string(&mut text).expect("it answers");
    let count = text.lines().find_map(|line| line.strip_prefix("pontoon_node_log_sync_seconds_count "));
    count.and_then(|count| count.parse().ok()).expect("the count of syncs")
}
