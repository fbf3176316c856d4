//! Per-thread scheduler settings and statistics. Linux supports all of them. Each function says what other systems give up.

use std::time::Duration;

/// The nice value of background threads. Such a thread gets about a tenth of a core that a normal thread also wants, and all of an
/// idle one.
#[cfg(target_os = "linux")]
const NICENESS: i32 = 10;

/// The number of CPUs.
#[derive(Clone, Copy, Debug)]
pub struct Cpus {
    /// What the process's affinity and cgroup quota allow.
    pub available: usize,
    /// All that are online.
    pub machine: usize,
}

impl Cpus {
    pub fn detect() -> Self {
        let available = std::thread::available_parallelism().map_or(1, usize::from);
        // SAFETY: the call takes only an integer.
        let online = unsafe { libc::sysconf(libc::_SC_NPROCESSORS_ONLN) };
        Self { available, machine: usize::try_from(online).unwrap_or(0).max(available) }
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
}
