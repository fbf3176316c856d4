//! The memory that the kernel charges to the process's container besides the process's own, and cannot reclaim: socket buffers, files in a
//! tmpfs, and its own structures (docs/internals/containers.md). The kernel kills the process for these too.
//!
//! It counts as used memory, and never lowers the size of the container, from which the limit on data derives.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use super::{Clock, Moment, lock};

/// The rows of `memory.stat` that count in version 2 of cgroups.
const ROWS: [&str; 5] = ["sock", "shmem", "slab_unreclaimable", "pagetables", "kernel_stack"];
/// Version 1 does not charge sockets. Only this row of it includes the cgroups below.
const ROW_OF_VERSION_1: &str = "total_shmem";
/// The kernel adds up counters of all CPUs for each reading, so one serves for this long.
const READ_INTERVAL: Duration = Duration::from_millis(50);

static WATCHED: Mutex<Option<Watched>> = Mutex::new(None);

struct Watched {
    file: PathBuf,
    share: f64,
    clock: Clock,
    due: Moment,
    bytes: u64,
}

/// Counts a share of what is charged to the cgroup in this directory from now on. `None` counts nothing.
pub fn watch(cgroup: Option<(&Path, f64)>) {
    *lock(&WATCHED) = cgroup.map(|(dir, share)| Watched {
        file: dir.join("memory.stat"),
        share,
        clock: Clock::system(),
        due: Moment::default(),
        bytes: 0,
    });
}

pub fn bytes() -> u64 {
    let mut watched = lock(&WATCHED);
    let Some(watched) = watched.as_mut() else { return 0 };
    let now = watched.clock.now();
    // Without a free descriptor the file cannot be read, and the last value is the best estimate.
    if now >= watched.due
        && let Ok(stat) = std::fs::read_to_string(&watched.file)
    {
        watched.bytes = (sum_of(&stat) as f64 * watched.share) as u64;
        watched.due = now + READ_INTERVAL;
    }
    watched.bytes
}

fn sum_of(stat: &str) -> u64 {
    let value = |name: &str| stat.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
    value(ROW_OF_VERSION_1).unwrap_or_else(|| ROWS.into_iter().filter_map(value).sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_kernel_cannot_reclaim_counts() {
        let version_2 = "anon 7000\nfile 9000\nkernel 5000\nkernel_stack 1\npagetables 2\nsec_pagetables 0\nsock 40\nshmem 300\n\
                         shmem_thp 100\nslab_reclaimable 4000\nslab_unreclaimable 4\n";
        let version_1 = "cache 9000\nrss 7000\nshmem 100\ntotal_cache 9000\ntotal_shmem 300\n";
        assert_eq!([version_2, version_1, ""].map(sum_of), [347, 300, 0]);
    }
}
