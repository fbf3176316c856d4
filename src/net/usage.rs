//! The process's resource usage: memory and CPU time.

/// Current and peak resident memory in bytes, or zero if the kernel does not report it.
#[cfg(target_os = "linux")]
pub fn resident_bytes() -> (u64, u64) {
    status_bytes(["VmRSS:", "VmHWM:"]).into()
}

/// Resident memory in bytes, and the part of it that no file backs, which the kernel cannot reclaim without swap.
#[cfg(target_os = "linux")]
pub fn resident_and_anonymous_bytes() -> (u64, u64) {
    status_bytes(["VmRSS:", "RssAnon:"]).into()
}

#[cfg(target_os = "linux")]
fn status_bytes(names: [&str; 2]) -> [u64; 2] {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kib = |name: &str| {
        let line = status.lines().find_map(|l| l.strip_prefix(name))?;
        line.trim().trim_end_matches(" kB").trim().parse::<u64>().ok()
    };
    names.map(|name| kib(name).unwrap_or(0) * 1024)
}

/// On macOS, the second is the *footprint*, which also includes compressed pages.
#[cfg(target_os = "macos")]
pub fn resident_and_anonymous_bytes() -> (u64, u64) {
    let mut usage = std::mem::MaybeUninit::<libc::rusage_info_v2>::zeroed();
    // SAFETY: the call writes one `rusage_info_v2` to the given memory, and all zeroes is a valid value.
    let usage = unsafe {
        libc::proc_pid_rusage(libc::getpid(), libc::RUSAGE_INFO_V2, usage.as_mut_ptr().cast());
        usage.assume_init()
    };
    (usage.ri_resident_size, usage.ri_phys_footprint)
}

#[cfg(target_os = "macos")]
pub fn resident_bytes() -> (u64, u64) {
    let now = resident_and_anonymous_bytes().0;
    (now, u64::try_from(usage().ru_maxrss).unwrap_or(0).max(now))
}

/// On other systems, both count as unknown. Only the peak is portably available, by which a node would stay short of memory forever.
#[cfg(not(any(target_os = "linux", target_os = "macos")))]
pub const fn resident_and_anonymous_bytes() -> (u64, u64) {
    (0, 0)
}

/// The peak stands in for the current value.
#[cfg(not(any(target_os = "linux", target_os = "macos")))]
pub fn resident_bytes() -> (u64, u64) {
    let peak = u64::try_from(usage().ru_maxrss).unwrap_or(0) << 10;
    (peak, peak)
}

/// User and system CPU time, in seconds.
pub fn processor_seconds() -> (f64, f64) {
    let seconds = |time: libc::timeval| time.tv_sec as f64 + time.tv_usec as f64 / 1e6;
    (seconds(usage().ru_utime), seconds(usage().ru_stime))
}

/// The CPU time of the calling thread, or zero if the kernel does not report it.
pub fn thread_time() -> std::time::Duration {
    super::clock::thread_time().unwrap_or_default()
}

fn usage() -> libc::rusage {
    let mut usage = std::mem::MaybeUninit::<libc::rusage>::zeroed();
    // SAFETY: `getrusage` writes one `rusage` to the given memory, and all zeroes is a valid value.
    unsafe {
        libc::getrusage(libc::RUSAGE_SELF, usage.as_mut_ptr());
        usage.assume_init()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_takes_memory_and_time() {
        let (now, peak) = resident_bytes();
        assert!((100_000..=peak).contains(&now), "{now} {peak}");
        let before = processor_seconds();
        while processor_seconds() == before {
            std::hint::black_box(vec![1; 1 << 16]);
        }
        assert!(processor_seconds().0 >= before.0);
    }
}
