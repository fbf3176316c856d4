//! The process's resource usage: memory and CPU time.

/// Current and peak resident memory in bytes, or zero if the kernel does not report it.
#[cfg(target_os = "linux")]
pub fn resident_bytes() -> (u64, u64) {
    let status = read_status();
    let now = row_bytes(&status, "VmRSS:").unwrap_or(0);
    (now, row_bytes(&status, "VmHWM:").unwrap_or(now))
}

/// Resident memory in bytes, and the memory that no file backs, which the kernel cannot reclaim. That includes what is swapped out.
#[cfg(target_os = "linux")]
pub fn resident_and_anonymous_bytes() -> (u64, u64) {
    resident_and_anonymous_in(&read_status())
}

/// gVisor does not tell anonymous memory apart, so all resident memory counts there.
#[cfg(target_os = "linux")]
fn resident_and_anonymous_in(status: &str) -> (u64, u64) {
    let resident = row_bytes(status, "VmRSS:").unwrap_or(0);
    let anonymous = row_bytes(status, "RssAnon:").unwrap_or(resident);
    (resident, anonymous + row_bytes(status, "VmSwap:").unwrap_or(0))
}

#[cfg(target_os = "linux")]
fn read_status() -> String {
    std::fs::read_to_string("/proc/self/status").unwrap_or_default()
}

#[cfg(target_os = "linux")]
fn row_bytes(status: &str, name: &str) -> Option<u64> {
    let row = status.lines().find_map(|line| line.strip_prefix(name))?;
    Some(row.trim().trim_end_matches(" kB").trim().parse::<u64>().ok()? << 10)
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
    #[cfg(target_os = "linux")]
    fn swapped_memory_counts_and_so_does_all_memory_in_a_sandbox() {
        let linux = "VmRSS:\t  90 kB\nRssAnon:\t  70 kB\nRssFile:\t  20 kB\nVmSwap:\t  5 kB\n";
        assert_eq!(resident_and_anonymous_in(linux), (90 << 10, 75 << 10));
        assert_eq!(resident_and_anonymous_in("VmSize:\t900 kB\nVmRSS:\t90 kB\nVmData:\t80 kB\n"), (90 << 10, 90 << 10));
    }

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
