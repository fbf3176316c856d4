//! What the kernel counts for a server, and the eviction of its files from the page cache.

use std::collections::HashMap;
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use crate::compare::machine::settle;
use crate::support::processes::Running;

/// A server that writes nothing for this long has finished its background work.
pub const PAUSE: Duration = Duration::from_secs(1);
const EVICTION_PERIOD: Duration = Duration::from_millis(50);
const IDLE_PATIENCE: Duration = Duration::from_secs(1800);

/// Calls `look` periodically during `work`, and once after it.
fn watch<T>(period: Duration, mut look: impl FnMut() + Send, work: impl FnOnce() -> T) -> T {
    let (running, ended) = channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            look();
            while ended.recv_timeout(period) == Err(RecvTimeoutError::Timeout) {
                look();
            }
            look();
        });
        let _running = running;
        work()
    })
}

/// A number in a file of `/proc`, unless its process or thread has exited.
fn field(file: impl AsRef<Path>, name: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.split_whitespace().next()?.parse().ok())
}

/// A counter of `/proc/PID/io`.
pub fn io(process: &Running, name: &str) -> u64 {
    let count = field(format!("/proc/{}/io", process.pid()), name);
    count.unwrap_or_else(|| panic!("no I/O counters, or the server has exited: {}", process.last_words()))
}

/// How much such a counter grows during `work`, in the threads whose names begin with one of `prefixes`. The threads of a pool exit only
/// after seconds without work, so sampling misses nothing.
pub fn io_of_threads(process: &Running, prefixes: &[&str], name: &str, work: impl FnOnce()) -> u64 {
    let tasks = format!("/proc/{}/task", process.pid());
    let counters = || -> HashMap<PathBuf, u64> {
        let has_prefix = |comm: String| prefixes.iter().any(|prefix| comm.starts_with(prefix));
        let threads = fs::read_dir(&tasks).into_iter().flatten().flatten().map(|task| task.path());
        let named = threads.filter(|task| fs::read_to_string(task.join("comm")).is_ok_and(has_prefix));
        named.filter_map(|task| field(task.join("io"), name).map(|count| (task, count))).collect()
    };
    let before = counters();
    let mut after = before.clone();
    watch(PAUSE, || after.extend(counters()), work);
    let growth = after.values().sum::<u64>() - before.values().sum::<u64>();
    assert!(growth > 0, "no thread called {prefixes:?} has any {name}");
    growth
}

/// The most resident memory that a process has had, or 0 once it has exited.
pub fn peak_bytes(process: &Running) -> u64 {
    field(format!("/proc/{}/status", process.pid()), "VmHWM").unwrap_or(0) << 10
}

/// The most resident memory that a process has during `work`.
pub fn peak_memory(process: &Running, work: impl FnOnce()) -> u64 {
    fs::write(format!("/proc/{}/clear_refs", process.pid()), "5").expect("the peak can be reset");
    work();
    peak_bytes(process)
}

/// Waits until a server has written next to nothing for `pause`, and its files are clean, so that they can be evicted.
pub fn await_idle(process: &Running, pause: Duration) {
    let began = Instant::now();
    loop {
        let before = io(process, "wchar");
        settle(pause);
        if io(process, "wchar") - before < 1 << 20 {
            return;
        }
        assert!(began.elapsed() < IDLE_PATIENCE, "a server never stops writing: {}", process.last_words());
    }
}

/// All files below a directory.
pub fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let is_dir = |entry: &fs::DirEntry| entry.file_type().is_ok_and(|kind| kind.is_dir());
    entries.flat_map(|entry| if is_dir(&entry) { files(&entry.path()) } else { vec![entry.path()] }).collect()
}

/// Keeps evicting the files below `dir` from the page cache during `work`. With `WARM`, it reads them first instead.
pub fn uncached<T>(dir: &Path, work: impl FnOnce() -> T) -> T {
    if std::env::var_os("WARM").is_some() {
        for mut file in files(dir).into_iter().filter_map(|path| File::open(path).ok()) {
            std::io::copy(&mut file, &mut std::io::sink()).expect("an open file can be read");
        }
        return work();
    }
    let evict = || {
        for file in files(dir).into_iter().filter_map(|path| File::open(path).ok()) {
            // SAFETY: the call takes no pointers.
            unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) };
        }
    };
    evict();
    watch(EVICTION_PERIOD, evict, work)
}
