//! Per-thread scheduler settings and statistics. Linux supports all of them. Each function says what other systems give up.

use std::time::Duration;

use super::cgroup::{Cgroups, machine_memory_bytes};

/// Each thread has its own buffers, and its own cache in the allocator. So by default, a process runs one thread per this much memory.
const BYTES_PER_THREAD: u64 = 32 << 20;

/// The nice value of background threads. Such a thread gets about a tenth of a core that a normal thread also wants, and all of an
/// idle one.
#[cfg(target_os = "linux")]
const NICENESS: i32 = 10;

/// The number of CPUs.
#[derive(Clone, Copy, Debug)]
pub struct Cpus {
    /// What the process's affinity, cgroup quota and memory allow.
    pub available: usize,
    /// All that are online.
    pub machine: usize,
}

impl Cpus {
    /// `total_bytes` is `--total-memory`.
    pub fn detect(total_bytes: Option<u64>) -> Self {
        let available = std::thread::available_parallelism().map_or(1, usize::from);
        // SAFETY: the call takes only an integer.
        let online = unsafe { libc::sysconf(libc::_SC_NPROCESSORS_ONLN) };
        let cpus = Self { available, machine: usize::try_from(online).unwrap_or(0).max(available) };
        let cgroup_bytes = Cgroups::system().tightest().map(|group| group.limit_bytes);
        let machine_bytes = Some(machine_memory_bytes()).filter(|bytes| *bytes > 0);
        [total_bytes, cgroup_bytes, machine_bytes].into_iter().flatten().fold(cpus, Self::within_memory)
    }

    fn within_memory(self, bytes: u64) -> Self {
        Self { available: self.available.min((bytes / BYTES_PER_THREAD).max(1) as usize), ..self }
    }
}

/// Lowers the calling thread's priority. On systems other than Linux that would affect the whole process, so background work there gets
/// the same CPU share as requests.
pub fn yield_to_others() {
    #[cfg(target_os = "linux")]
    // SAFETY: the call takes only integers. 0 means the calling thread.
    if unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, NICENESS) } != 0 {
        tracing::warn!("cannot lower the priority of background work: {}", std::io::Error::last_os_error());
    }
}

/// Minimizes the calling thread's timer slack, which is 50 us by default on Linux. Returns `false` if it cannot, as on other systems.
pub fn sharpen_timers() -> bool {
    #[cfg(target_os = "linux")]
    {
        // SAFETY: PR_SET_TIMERSLACK takes one number and touches no memory.
        unsafe { libc::prctl(libc::PR_SET_TIMERSLACK, 1_usize) == 0 }
    }
    #[cfg(not(target_os = "linux"))]
    {
        false
    }
}

/// The total time that the calling thread has waited for a CPU (run queue delay). Only Linux reports it.
pub fn waited_for_processor() -> Option<Duration> {
    let told = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    told.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_system_tells_who_waited() {
        assert!(waited_for_processor() <= waited_for_processor());
        let is_told = std::path::Path::new("/proc/thread-self/schedstat").exists();
        assert_eq!(waited_for_processor().is_some(), is_told);
    }

    #[test]
    fn only_the_calling_thread_yields() {
        // SAFETY: the call takes numbers alone; 0 is the calling thread.
        let niceness = || unsafe { libc::getpriority(libc::PRIO_PROCESS, 0) };
        let before = niceness();
        let yielding = std::thread::spawn(move || {
            yield_to_others();
            niceness()
        });
        let yielded = yielding.join().expect("it does not panic");
        assert!(yielded >= 10 || !cfg!(target_os = "linux"));
        assert_eq!(niceness(), before);
    }

    #[test]
    fn a_small_container_gets_few_threads_however_many_cpus_there_are() {
        let threads = |mib: u64| Cpus { available: 192, machine: 192 }.within_memory(mib << 20).available;
        assert_eq!([16, 256, 4096, 65_536].map(threads), [1, 8, 128, 192]);
        assert_eq!(Cpus::detect(Some(32 << 20)).available, 1);
    }
}
