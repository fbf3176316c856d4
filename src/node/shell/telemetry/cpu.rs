//! Measures how much CPU time a node leaves unused, and reports the [load](crate::node::supervisor::Load) of its engines.

use std::time::Duration;

use crate::net::cgroup::{Cgroups, CpuQuota, CpuTicks};
use crate::net::{Moment, usage};
use crate::node::supervisor::{CpuReading, ShardLoad, Supervisor};
use crate::protocol::reports::cpu::{CpuReport, EngineStall};
use crate::topology::ShardId;

/// A shorter stall is not a problem for an operator.
const STALL_MIN: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct CpuMeter {
    system: Cgroups,
    last: Option<Totals>,
}

#[derive(Debug)]
struct Totals {
    at: Moment,
    ticks: CpuTicks,
    quotas: Vec<CpuQuota>,
    own_seconds: f64,
}

impl Default for CpuMeter {
    fn default() -> Self {
        Self { system: Cgroups::system(), last: None }
    }
}

impl CpuMeter {
    /// Samples the load if that is due. Call it on the main thread. It reads no file while the node has little to do.
    pub fn look(&mut self, supervisor: &mut Supervisor, now: Moment) {
        if !supervisor.load().is_due(now) {
            return;
        }
        let idle_cpus = if supervisor.load().wants_idle_cpus() {
            self.idle_cpus(now)
        } else {
            self.last = None;
            None
        };
        supervisor.sample_load(CpuReading { main_thread: usage::thread_time(), idle_cpus }, now);
    }

    /// The average number of CPUs since the last call that were idle, and that affinity and quotas would have let the node use.
    fn idle_cpus(&mut self, now: Moment) -> Option<f64> {
        let (user, system) = usage::processor_seconds();
        let (ticks, quotas) = (self.system.cpu_ticks()?, self.system.cpu_quotas());
        let old = self.last.replace(Totals { at: now, ticks, quotas, own_seconds: user + system })?;
        let new = self.last.as_ref()?;
        let all = new.ticks.all.checked_sub(old.ticks.all).filter(|all| *all > 0)?;
        let idle = new.ticks.idle.saturating_sub(old.ticks.idle) as f64 / all as f64 * new.ticks.cpus as f64;
        let unused = new.quotas.iter().zip(&old.quotas).map(|(quota, before)| {
            let used = quota.used_seconds.zip(before.used_seconds).map(|(used, before)| used - before);
            quota.cpus - used.unwrap_or(new.own_seconds - old.own_seconds) / now.since(old.at).as_secs_f64()
        });
        Some(unused.fold(idle, f64::min).max(0.0))
    }
}

pub fn report(supervisor: &Supervisor) -> CpuReport {
    CpuReport {
        threads: supervisor.options().threads,
        longest_turn_us: supervisor.load().longest_turn().as_micros() as u64,
        limits: supervisor.load().limits().to_vec(),
        lacks_cpus: supervisor.load().lacks_cpus(),
        stalls: stalls(supervisor).collect(),
    }
}

pub fn stalls(supervisor: &Supervisor) -> impl Iterator<Item = EngineStall> {
    let views = supervisor.views().all().iter();
    views.filter(|view| view.stalled_for() >= STALL_MIN && !view.replicas.is_empty()).map(|view| EngineStall {
        shards: view.replicas.keys().copied().collect(),
        for_ms: view.stalled_for().as_millis() as u64,
    })
}

/// What the supervisor knows of a replica's use of CPUs.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReplicaLoad {
    pub load: ShardLoad,
    pub is_limited: bool,
    pub stalled_for: Duration,
}

impl ReplicaLoad {
    pub fn of(supervisor: &Supervisor, shard: ShardId) -> Self {
        let engine = supervisor.engines().index_of(shard);
        Self {
            load: supervisor.load().of_shard(engine, shard),
            is_limited: supervisor.load().limits().iter().any(|limit| limit.shards.contains(&shard)),
            stalled_for: supervisor.views().all()[engine].stalled_for(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The idle CPUs, in percent, over a second in which the first of four CPUs was busy and the files changed as given.
    fn idle_percent(allowed: &str, group: &str, changing: &[(&str, &str, &str)]) -> Option<u64> {
        let (root, status) = (tempfile::tempdir().unwrap(), format!("Name:\tx\nCpus_allowed_list:\t{allowed}\n"));
        let write = |second: u64| {
            let (ticks, line) =
                (100 * second, |cpu, user, idle| format!("cpu{cpu} {user} 0 0 {idle} 0 0 0 0 {user} 0\n"));
            let stat = [
                "cpu  9 9 9 9\n".to_owned(),
                line(0, ticks, 0),
                line(1, 0, ticks),
                line(2, 0, ticks),
                line(3, 0, ticks),
            ];
            let stat = stat.concat();
            let mut files = vec![("proc/self/status", &*status), ("proc/self/cgroup", group), ("proc/stat", &*stat)];
            files.extend(
                changing.iter().map(|(path, before, after)| (*path, if second == 1 { *before } else { *after })),
            );
            Cgroups::fake(root.path(), &files)
        };
        let mut meter = CpuMeter { system: write(1), last: None };
        assert_eq!(meter.idle_cpus(Moment::at(Duration::from_secs(1))), None);
        write(2);
        meter.idle_cpus(Moment::at(Duration::from_secs(2))).map(|cpus| (cpus * 100.0).round() as u64)
    }

    #[test]
    fn idle_cpus_count_only_as_far_as_affinity_and_quotas_allow() {
        let (v1, v2) = ("3:cpu:/a\n", "0::/a/b\n");
        assert_eq!(
            ["0-3", "0,2-3", "0", "7"].map(|it| idle_percent(it, v2, &[])),
            [Some(300), Some(200), Some(0), None]
        );
        let same = |path, text| (path, text, text);
        let used = ("v2/a/cpu.stat", "usage_usec 5000000\n", "usage_usec 6200000\n");
        let unlimited = same("v2/a/b/cpu.max", "max 100000\n");
        assert_eq!(idle_percent("0-3", v2, &[unlimited, used]), Some(300));
        assert_eq!(idle_percent("0-3", v2, &[unlimited, same("v2/a/cpu.max", "150000 100000\n"), used]), Some(30));
        let (period, used) =
            (same("cpu/a/cpu.cfs_period_us", "100000\n"), ("cpu/a/cpuacct.usage", "0\n", "1000000000\n"));
        assert_eq!(idle_percent("0-3", v1, &[same("cpu/a/cpu.cfs_quota_us", "-1\n"), period, used]), Some(300));
        assert_eq!(idle_percent("0-3", v1, &[same("cpu/a/cpu.cfs_quota_us", "200000\n"), period, used]), Some(100));
    }
}
