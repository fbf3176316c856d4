//! The memory and CPU limits that Linux control groups (v1 and v2) impose on this process. Other systems lack these files, so no limit is found.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The files that hold a limit. Above `memory.high`, the kernel throttles a process until it is as good as dead.
const LIMIT_FILES: [&str; 3] = ["memory.max", "memory.high", "memory.limit_in_bytes"];
/// Version 1 writes "no limit" as a number close to `i64::MAX`.
const UNLIMITED_FROM: u64 = 1 << 60;
/// The part of a machine's memory that must stay available.
const RESERVE_PERCENT: u64 = 15;
const RESERVE_BYTES_MAX: u64 = 1 << 30;
/// The maximum number of cgroups that are searched for processes.
const SEARCHED_MAX: usize = 1024;

/// A cgroup that contains this process, directly or not, and has a memory limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LimitedGroup {
    pub dir: PathBuf,
    pub limit_bytes: u64,
}

/// The machine's memory, or zero if it is unknown.
pub fn machine_memory_bytes() -> u64 {
    static BYTES: std::sync::LazyLock<Option<u64>> = std::sync::LazyLock::new(read_machine_memory);
    BYTES.unwrap_or(0)
}

/// What all processes of the machine can still allocate. Only Linux tells.
pub fn available_memory_bytes() -> Option<u64> {
    read_meminfo("MemAvailable:")
}

/// A process that uses so much memory must stop growing while less than the result is available on its machine. It is never more than
/// the process has, so that a small one keeps working on a busy machine.
pub fn machine_reserve_bytes(machine_bytes: u64, own_bytes: u64) -> u64 {
    (machine_bytes / 100 * RESERVE_PERCENT).min(RESERVE_BYTES_MAX).min(own_bytes)
}

#[cfg(not(target_os = "macos"))]
fn read_machine_memory() -> Option<u64> {
    read_meminfo("MemTotal:")
}

fn read_meminfo(row: &str) -> Option<u64> {
    let text = fs::read_to_string("/proc/meminfo").ok()?;
    let kib = text.lines().find_map(|line| line.strip_prefix(row))?.split_whitespace().next()?;
    Some(kib.parse::<u64>().ok()? << 10)
}

#[cfg(target_os = "macos")]
fn read_machine_memory() -> Option<u64> {
    let mut bytes = 0_u64;
    let mut size = size_of_val(&bytes);
    // SAFETY: the value is a 64-bit integer, and the call writes at most `size` bytes.
    let status = unsafe {
        libc::sysctlbyname(c"hw.memsize".as_ptr(), (&raw mut bytes).cast(), &raw mut size, std::ptr::null_mut(), 0)
    };
    (status == 0).then_some(bytes)
}

/// The CPU quota of a cgroup that contains this process.
#[derive(Clone, Copy, Debug)]
pub struct CpuQuota {
    pub cpus: f64,
    /// The CPU time of all its processes so far, if it is reported.
    pub used_seconds: Option<f64>,
}

/// The time of the CPUs that the process may run on, in the kernel's ticks since boot.
#[derive(Clone, Copy, Debug, Default)]
pub struct CpuTicks {
    pub cpus: usize,
    pub idle: u64,
    pub all: u64,
}

/// Access to `/proc` and the cgroup file systems.
#[derive(Clone, Debug)]
pub struct Cgroups {
    root: PathBuf,
}

impl Cgroups {
    pub fn system() -> Self {
        Self { root: PathBuf::from("/") }
    }

    /// The process's cgroup and its visible ancestors, as far as they have a limit.
    pub fn limited(&self) -> Vec<LimitedGroup> {
        let Some((mount, own)) = self.own_group("memory") else { return Vec::new() };
        let limited = |dir: &Path| {
            let of_files = LIMIT_FILES.iter().filter_map(|name| read(&dir.join(name)).trim().parse::<u64>().ok());
            // Version 1 also reports the limits of ancestors that a container cannot see.
            let stat = if dir == mount { read(&dir.join("memory.stat")) } else { String::new() };
            let hidden = stat.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit ")?.parse().ok());
            let limit_bytes = of_files.chain(hidden).filter(|bytes| (1..UNLIMITED_FROM).contains(bytes)).min()?;
            Some(LimitedGroup { dir: dir.to_owned(), limit_bytes })
        };
        own.ancestors().take_while(|dir| dir.starts_with(&mount)).filter_map(limited).collect()
    }

    /// The one of them with the lowest limit.
    pub fn tightest(&self) -> Option<LimitedGroup> {
        self.limited().into_iter().min_by_key(|group| group.limit_bytes)
    }

    /// The quotas of the process's cgroup and of its visible ancestors.
    pub fn cpu_quotas(&self) -> Vec<CpuQuota> {
        let Some((mount, own)) = self.own_group("cpu") else { return Vec::new() };
        let quota = |dir: &Path| {
            // Each version has only its own files. "No limit" is `max` or `-1`.
            let limit = ["cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"].map(|name| read(&dir.join(name))).concat();
            let mut numbers = limit.split_whitespace().map(|word| word.parse::<u64>().ok());
            let cpus = numbers.next()?? as f64 / numbers.next()??.max(1) as f64;
            let stat = read(&dir.join("cpu.stat"));
            let micros = stat.lines().find_map(|line| line.strip_prefix("usage_usec ")?.parse::<f64>().ok());
            let nanos = || read(&dir.join("cpuacct.usage")).trim().parse::<f64>().ok();
            Some(CpuQuota { cpus, used_seconds: micros.map(|it| it / 1e6).or_else(|| Some(nanos()? / 1e9)) })
        };
        own.ancestors().take_while(|dir| dir.starts_with(&mount)).filter_map(quota).collect()
    }

    /// Counts only the CPUs that the process's affinity and cpuset allow.
    pub fn cpu_ticks(&self) -> Option<CpuTicks> {
        let status = read(&self.root.join("proc/self/status"));
        let allowed = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"))?.trim();
        let range = |text: &str| {
            let (first, last) = text.split_once('-').unwrap_or((text, text));
            Some(first.parse::<usize>().ok()?..=last.parse().ok()?)
        };
        let allowed: Vec<_> = allowed.split(',').filter_map(range).collect();
        let mut ticks = CpuTicks::default();
        for line in read(&self.root.join("proc/stat")).lines() {
            let Some((cpu, times)) = line.strip_prefix("cpu").and_then(|rest| rest.split_once(' ')) else { continue };
            if cpu.parse::<usize>().is_ok_and(|cpu| allowed.iter().any(|range| range.contains(&cpu))) {
                // The fourth and fifth are `idle` and `iowait`. Those after the eighth are parts of others.
                let times = times.split_whitespace().take(8).filter_map(|time| time.parse::<u64>().ok());
                ticks.cpus += 1;
                ticks.idle += times.clone().skip(3).take(2).sum::<u64>();
                ticks.all += times.sum::<u64>();
            }
        }
        (ticks.cpus > 0).then_some(ticks)
    }

    /// The mount point of the hierarchy that has a controller, and the process's directory in it.
    fn own_group(&self, controller: &str) -> Option<(PathBuf, PathBuf)> {
        let has_controller = |list: &str| list.split(',').any(|name| name == controller);
        let groups = read(&self.root.join("proc/self/cgroup"));
        let groups = || groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
        let v1 = groups().find(|(controllers, _)| has_controller(controllers));
        let (_, path) = v1.or_else(|| groups().find(|(controllers, _)| controllers.is_empty()))?;
        read(&self.root.join("proc/self/mountinfo")).lines().rev().find_map(|line| {
            let (mount, system) = line.split_once(" - ")?;
            let (mut mount, mut system) = (mount.split(' ').skip(3).map(unescaped), system.split(' '));
            let (top, point, kind) = (mount.next()?, mount.next()?, system.next()?);
            let fits =
                if v1.is_some() { kind == "cgroup" && has_controller(system.nth(1)?) } else { kind == "cgroup2" };
            // A container may have only its own part of the hierarchy mounted.
            let below = Path::new(path).strip_prefix(top).ok().filter(|below| fits && !below.starts_with(".."))?;
            let point = self.root.join(point.trim_start_matches('/'));
            Some((point.clone(), point.join(below)))
        })
    }

    /// Counts the threads whose name starts with `prefix`, in the processes of this program that run in a cgroup or below it. A
    /// new thread inherits its creator's name, so each name counts once per process.
    pub fn count_threads(&self, group: &LimitedGroup, prefix: &str) -> usize {
        let proc = self.root.join("proc");
        let program = read(&proc.join("self/comm"));
        let (mut dirs, mut count) = (vec![group.dir.clone()], 0);
        for _ in 0..SEARCHED_MAX {
            let Some(dir) = dirs.pop() else { break };
            for process in read(&dir.join("cgroup.procs")).lines().map(|id| proc.join(id)) {
                if read(&process.join("comm")) == program {
                    let names = subdirectories(&process.join("task")).map(|thread| read(&thread.join("comm")));
                    count += names.filter(|name| name.starts_with(prefix)).collect::<BTreeSet<_>>().len();
                }
            }
            dirs.extend(subdirectories(&dir));
        }
        count
    }
}

/// Files come and go with cgroups and processes, so an unreadable one counts as empty.
fn read(path: &Path) -> String {
    fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
}

fn subdirectories(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| entry.path())
}

/// Decodes a path of `mountinfo`. Backslashes are common in the names that systemd gives to cgroups.
fn unescaped(path: &str) -> String {
    path.replace("\\040", " ").replace("\\134", "\\")
}

#[cfg(test)]
impl Cgroups {
    /// Writes these files below `root`, and reads from there. Hierarchies of both versions are mounted, at `v1` and `v2`.
    pub fn fake(root: &Path, files: &[(&str, &str)]) -> Self {
        let mounts = "1 0 0:1 / /cpu rw - cgroup cgroup rw,cpu\n2 0 0:2 / /v1 rw shared:9 - cgroup cgroup rw,memory\n\
                      3 0 0:3 / /v2 rw - cgroup2 cgroup2 rw\n";
        for (path, text) in [("proc/self/mountinfo", mounts)].iter().chain(files) {
            let path = root.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        Self { root: root.to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(files: &[(&str, &str)]) -> Vec<u64> {
        let root = tempfile::tempdir().unwrap();
        Cgroups::fake(root.path(), files).limited().iter().map(|group| group.limit_bytes).collect()
    }

    #[test]
    fn version_2_has_limits_at_any_depth() {
        let own = ("proc/self/cgroup", "0::/a/b/c\n");
        assert_eq!(limits(&[own, ("v2/a/b/c/memory.max", "max\n"), ("v2/a/b/c/memory.high", "max\n")]), [0; 0]);
        let nested =
            [own, ("v2/a/b/c/memory.max", "900\n"), ("v2/a/b/c/memory.high", "700\n"), ("v2/a/memory.max", "500\n")];
        assert_eq!(limits(&nested), [700, 500]);
        assert_eq!(limits(&[("proc/self/cgroup", "0::/\n"), ("v2/memory.max", "300\n")]), [300], "in a namespace");
        assert_eq!(limits(&[("proc/self/cgroup", "0::/../x\n"), ("v2/memory.max", "300\n")]), [0; 0], "outside it");
        assert_eq!(limits(&[]), [0; 0]);
    }

    #[test]
    fn version_1_is_used_where_it_has_the_memory_controller() {
        let own = ("proc/self/cgroup", "5:cpu:/\n4:memory:/a/b\n0::/\n");
        let none = ("v1/a/b/memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(limits(&[own, none]), [0; 0]);
        assert_eq!(limits(&[own, none, ("v1/a/memory.limit_in_bytes", "500\n"), ("v2/memory.max", "1\n")]), [500]);
        let container = [
            ("proc/self/cgroup", "4:memory:/pod\\x2d1/c\n"),
            ("proc/self/mountinfo", "2 0 0:2 /pod\\134x2d1/c /v1 ro - cgroup cgroup rw,memory\n"),
            ("v1/memory.limit_in_bytes", "800\n"),
            ("v1/memory.stat", "cache 0\nhierarchical_memory_limit 600\n"),
        ];
        assert_eq!(limits(&container), [600]);
    }
}
