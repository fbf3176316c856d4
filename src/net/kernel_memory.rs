//! The memory that the kernel charges to the process's container besides the process's own, and cannot reclaim: socket buffers, files in a
//! tmpfs, and its own structures (docs/internals/containers.md). The kernel kills the process for these too.
//!
//! It counts as used memory, and never lowers the size of the container, from which the limit on data derives.

use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::cgroup::{LimitedGroup, machine_memory_bytes};
use super::usage::resident_and_anonymous_bytes;
use super::{Clock, Moment, lock};
use crate::protocol::reports::memory::lower_limit;

/// The rows of `memory.stat` that count in version 2 of cgroups.
const ROWS: [&str; 5] = ["sock", "shmem", "slab_unreclaimable", "pagetables", "kernel_stack"];
/// Version 1 does not charge sockets. Only this row of it includes the cgroups below.
const ROW_OF_VERSION_1: &str = "total_shmem";
/// The kernel adds up counters of all CPUs for each reading, so one serves for this long.
const READ_INTERVAL: Duration = Duration::from_millis(50);
/// Files in a tmpfs must leave 1/N of the container free.
const SPARE_ONE_IN: u64 = 16;

static WATCHED: Mutex<Option<Watched>> = Mutex::new(None);
static LAST_BYTES: AtomicU64 = AtomicU64::new(0);

struct Watched {
    group: LimitedGroup,
    container_bytes: u64,
    /// The part of the cgroup that this is.
    share: f64,
    clock: Clock,
    due: Moment,
}

impl Watched {
    fn read(&mut self) {
        // Without a free descriptor the file cannot be read, and the last value is the best estimate.
        if let Ok(stat) = std::fs::read_to_string(self.group.dir.join("memory.stat")) {
            LAST_BYTES.store((sum_of(&stat) as f64 * self.share) as u64, Relaxed);
        }
        self.due = self.clock.now() + READ_INTERVAL;
    }
}

/// From now on, counts what is charged to this cgroup, in the proportion that the process's container of so many bytes has in it. The
/// rest of the cgroup is for other processes. `None` counts nothing.
pub fn watch(cgroup: Option<(LimitedGroup, u64)>) {
    let mut watched = lock(&WATCHED);
    *watched = cgroup.map(|(group, container_bytes)| {
        let share = container_bytes as f64 / lower_limit(group.limit_bytes, machine_memory_bytes()) as f64;
        Watched { group, container_bytes, share, clock: Clock::system(), due: Moment::default() }
    });
    if watched.is_none() {
        LAST_BYTES.store(0, Relaxed);
    }
}

/// A recent reading. It never waits for another thread's.
pub fn bytes() -> u64 {
    if let Ok(mut watched) = WATCHED.try_lock()
        && let Some(watched) = watched.as_mut().filter(|watched| watched.clock.now() >= watched.due)
    {
        watched.read();
    }
    LAST_BYTES.load(Relaxed)
}

/// How much the process may still write to a tmpfs, by a new reading. `None` if it has no cgroup limit.
pub fn tmpfs_room_bytes() -> Option<u64> {
    let mut watched = lock(&WATCHED);
    let watched = watched.as_mut()?;
    watched.read();
    let limit_bytes = watched.container_bytes;
    let used_bytes = resident_and_anonymous_bytes().1 + LAST_BYTES.load(Relaxed);
    Some(limit_bytes.saturating_sub(limit_bytes / SPARE_ONE_IN + used_bytes))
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
