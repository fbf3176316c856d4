//! Real memory cgroups, so that the kernel judges whether a process stays within its memory. They need root.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

const MOUNT: &str = "/sys/fs/cgroup";

/// A new cgroup beneath the test's own, with a memory limit and no swap. Drop its processes first.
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
            (Some(own), _) => {
                (format!("{MOUNT}/memory{own}"), "memory.limit_in_bytes", "memory.swappiness", "memory.oom_control")
            }
            (None, Some(own)) => (parent_in_version_2(own), "memory.max", "memory.swap.max", "memory.events"),
            (None, None) => panic!("this test needs the memory controller of cgroups"),
        };
        let dir = Path::new(&parent).join(name);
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

/// In version 2, only a cgroup without processes can give controllers to its children. So the test's own does not qualify, unless it is
/// the root. `PONTOON_CGROUP` names one that was prepared for the tests.
fn parent_in_version_2(own: &str) -> String {
    let parent = std::env::var("PONTOON_CGROUP").unwrap_or_else(|_| format!("{MOUNT}{own}"));
    let controllers = fs::read_to_string(Path::new(&parent).join("cgroup.subtree_control")).unwrap_or_default();
    assert!(
        controllers.split_whitespace().any(|name| name == "memory"),
        "{parent} gives no memory controller to its children: set PONTOON_CGROUP to an empty cgroup that does"
    );
    parent
}
