//! Real memory cgroups, so that the kernel judges whether a process stays within its memory. They need root.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

const MOUNT: &str = "/sys/fs/cgroup";

/// A new cgroup with a memory limit and no swap. Drop its processes first.
pub struct Container {
    dir: PathBuf,
    procs_file: String,
    /// The file that counts the kernel's kills.
    events_file: &'static str,
}

impl Container {
    pub fn new(limit_bytes: u64) -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!("pontoon-test-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let groups = fs::read_to_string("/proc/self/cgroup").expect("Linux lists the cgroups of a process");
        let version_1 = groups.lines().find_map(|line| Some(line.split_once(":memory:")?.1));
        let version_2 = groups.lines().find_map(|line| line.strip_prefix("0::"));
        let (parent, limit_file, swap_file, events_file) = match (version_1, version_2) {
            (Some(own), _) => (
                PathBuf::from(format!("{MOUNT}/memory{own}")),
                "memory.limit_in_bytes",
                "memory.swappiness",
                "memory.oom_control",
            ),
            (None, Some(own)) => (parent_in_version_2(own), "memory.max", "memory.swap.max", "memory.events"),
            (None, None) => panic!("this test needs the memory controller of cgroups"),
        };
        let dir = parent.join(name);
        fs::create_dir(&dir).unwrap_or_else(|error| panic!("{}: {error}; this test needs root", dir.display()));
        let procs_file = dir.join("cgroup.procs").display().to_string();
        let container = Self { dir, procs_file, events_file };
        container.set(limit_file, limit_bytes);
        // Without swap accounting, the file does not exist.
        if container.dir.join(swap_file).exists() {
            container.set(swap_file, 0);
        }
        container
    }

    fn set(&self, file: &str, value: u64) {
        let path = self.dir.join(file);
        fs::write(&path, value.to_string()).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }

    /// The start of a command line that runs the rest of the line in this container, under the same process ID.
    pub fn launcher(&self) -> [&str; 4] {
        ["sh", "-c", r#"echo $$ >"$0" && exec "$@""#, &self.procs_file]
    }

    /// How many processes the kernel has killed here for lack of memory.
    pub fn kills(&self) -> u64 {
        let events = fs::read_to_string(self.dir.join(self.events_file)).expect("the cgroup exists");
        let count = events.lines().find_map(|line| line.strip_prefix("oom_kill "));
        count.expect("Linux 4.13 and later count kills").parse().expect("a number")
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.dir) {
            eprintln!("{} is left over: {error}", self.dir.display());
        }
    }
}

/// In version 2, only the root and cgroups without processes can give controllers to their children. So this returns `PONTOON_CGROUP`, or
/// else the nearest cgroup that gives them the memory controller, from the test's own upward.
fn parent_in_version_2(own: &str) -> PathBuf {
    if let Some(named) = std::env::var_os("PONTOON_CGROUP").map(PathBuf::from) {
        let cure = "unset PONTOON_CGROUP, or set it to an empty cgroup that does";
        assert!(delegates_memory(&named), "{} gives no memory controller to its children: {cure}", named.display());
        return named;
    }
    let own = PathBuf::from(format!("{MOUNT}{own}"));
    let nearest = own.ancestors().find(|cgroup| delegates_memory(cgroup));
    nearest.map_or_else(delegate_memory_from_top, Path::to_owned)
}

fn delegates_memory(cgroup: &Path) -> bool {
    let controllers = fs::read_to_string(cgroup.join("cgroup.subtree_control")).unwrap_or_default();
    controllers.split_whitespace().any(|name| name == "memory")
}

/// Enables the memory controller below the topmost visible cgroup, and returns that. In a container, it is not the real root, so its
/// processes must first move into a child, where they keep all their limits.
fn delegate_memory_from_top() -> PathBuf {
    /// Processes may start others while they are being moved.
    const ATTEMPTS_MAX: usize = 100;
    let top = PathBuf::from(MOUNT);
    let child = top.join("pontoon-test-others");
    for _ in 0..ATTEMPTS_MAX {
        match fs::write(top.join("cgroup.subtree_control"), "+memory") {
            Ok(()) => return top,
            Err(error) if error.kind() == ErrorKind::ResourceBusy => {}
            Err(error) => panic!("{MOUNT}: {error}; this test needs root, and a container must be privileged"),
        }
        fs::create_dir_all(&child).unwrap_or_else(|error| panic!("{}: {error}", child.display()));
        for process in fs::read_to_string(top.join("cgroup.procs")).expect("the cgroup exists").lines() {
            // It may have ended meanwhile.
            let _ = fs::write(child.join("cgroup.procs"), process);
        }
    }
    panic!("{MOUNT} keeps processes that cannot be moved: set PONTOON_CGROUP to an empty cgroup")
}
