//! Tells a node the size of its container, from which it derives its memory plan, and its limit on data unless one is configured. Replicas
//! fill up together, so without a limit the kernel would kill all nodes of a shard at about the same time.
//!
//! The container is the least of the cgroup's limit, `--total-memory` and the machine's memory. With neither of the first two, the
//! milder rules for a plain machine apply.
//!
//! All nodes in a cgroup get equal shares of it, whether they run in one process or in several. The cgroup is polled, because its limit
//! can change and nodes can start later.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use crate::net::cgroup::{Cgroups, LimitedGroup, machine_memory_bytes};
use crate::net::{kernel_memory, spawn_blocking};
use crate::node::memory::NodeMemory;
use crate::node::shell::runtime::SharedNode;
use crate::protocol::prose::size;
use crate::protocol::reports::memory::{CacheLimit, CgroupShare, MachineShare, MemoryPlan, OwnLimits};

/// The start of the name of a node's main thread.
pub const THREAD_PREFIX: &str = "node-";
const POLL_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct CgroupLimit {
    cgroups: Cgroups,
    nodes_in_process: usize,
    /// Those in the file at the start, in any process.
    nodes_on_host: usize,
    /// `--total-memory`, for the whole process.
    total_bytes: Option<u64>,
    /// The most nodes seen in each cgroup. A node that is restarting needs its share back, so the others must not grow into it.
    nodes_seen: BTreeMap<PathBuf, usize>,
    /// The machine's memory, or zero if it is unknown.
    machine_bytes: u64,
    /// The cgroup that left the smallest share at the last measurement.
    tightest_group: Option<LimitedGroup>,
    logged_plan: Option<MemoryPlan>,
}

impl CgroupLimit {
    fn new(nodes_in_process: usize) -> Self {
        let cgroups = Cgroups::system();
        Self {
            cgroups,
            nodes_in_process,
            nodes_on_host: nodes_in_process,
            total_bytes: None,
            nodes_seen: BTreeMap::new(),
            machine_bytes: machine_memory_bytes(),
            tightest_group: None,
            logged_plan: None,
        }
    }

    /// A node follows its cgroup whatever its `--max-memory` is, unless that is zero.
    pub fn unless_disabled(max_memory: Option<u64>, total_bytes: Option<u64>, nodes_in_process: usize) -> Option<Self> {
        (max_memory != Some(0)).then(|| Self { total_bytes, ..Self::new(nodes_in_process) })
    }

    #[must_use]
    pub fn on_host_with(self, nodes_on_host: usize) -> Self {
        Self { nodes_on_host, ..self }
    }

    /// The limits of a node that has not read its catalog yet.
    pub(super) fn limits_at_start(mut self, set_bytes: u64) -> OwnLimits {
        let cgroup = self.measure();
        let machine = self.machine_share().divided(self.machine_bytes, self.nodes_on_host);
        OwnLimits { set_bytes, cgroup, machine: (cgroup.is_none() && machine.bytes > 0).then_some(machine) }
    }

    /// The share without regard to other processes.
    fn machine_share(&self) -> MachineShare {
        MachineShare { bytes: self.machine_bytes / self.nodes_in_process.max(1) as u64, cache_limit: CacheLimit::None }
    }

    /// The smallest share that `--total-memory` or any enclosing cgroup leaves to a node.
    fn measure(&mut self) -> Option<CgroupShare> {
        let nodes = self.nodes_in_process as u64;
        let declared =
            self.total_bytes.map(|bytes| CgroupShare { is_declared: true, ..CgroupShare::new(bytes, nodes) });
        let shares = self.cgroups.limited().into_iter().map(|group| {
            let running = self.cgroups.count_threads(&group, THREAD_PREFIX);
            let nodes = self.nodes_seen.entry(group.dir.clone()).or_insert(self.nodes_in_process);
            *nodes = running.max(*nodes);
            (CgroupShare::new(group.limit_bytes, *nodes as u64).on_machine(self.machine_bytes), group)
        });
        let (share, group) = shares.min_by_key(|(share, _)| share.bytes()).unzip();
        self.tightest_group = group;
        share.into_iter().chain(declared.map(|it| it.on_machine(self.machine_bytes))).min_by_key(|share| share.bytes())
    }

    /// Applies the limit now, and returns the task that keeps it up to date.
    pub(super) fn follow(mut self, shared: &SharedNode) -> impl Future<Output = ()> + use<> {
        let memory = shared.borrow().supervisor().memory().clone();
        let whole = self.machine_share();
        memory.divide_machine(whole.bytes, whole.divided(self.machine_bytes, self.nodes_on_host).bytes);
        let share = self.measure();
        self.apply(&memory, share);
        async move {
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                let Ok((share, this)) = spawn_blocking(move || (self.measure(), self)).await else {
                    return;
                };
                self = this;
                self.apply(&memory, share);
            }
        }
    }

    fn apply(&mut self, memory: &NodeMemory, share: Option<CgroupShare>) {
        let process_bytes = share.map(|share| share.bytes() * self.nodes_in_process as u64);
        kernel_memory::watch(self.tightest_group.clone().zip(process_bytes));
        memory.fork_pool().set_process_bytes(process_bytes.unwrap_or(self.machine_bytes));
        if memory.share_cgroup(share) {
            log_change(share);
        }
        let plan = memory.plan();
        if std::mem::replace(&mut self.logged_plan, plan) != plan
            && let Some(plan) = plan
        {
            tracing::info!("memory plan: {plan}");
            if let Some(warning) = plan.warning() {
                tracing::warn!("{warning}");
            }
        }
    }
}

fn log_change(share: Option<CgroupShare>) {
    match share {
        Some(share) => {
            tracing::info!(
                "the default memory limit is {}, {share}; `--max-memory` overrides it",
                size(share.limit_bytes())
            );
        }
        None => tracing::info!("the cgroup's memory limit was removed, and with it the limit derived from it"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_share_the_tightest_cgroup_and_keep_the_share_of_one_that_restarts() {
        let root = tempfile::tempdir().unwrap();
        let write = |files: &[(&str, &str)]| Cgroups::fake(root.path(), files);
        let cgroups = write(&[
            ("proc/self/cgroup", "0::/slice/one\n"),
            ("proc/self/comm", "pontoon\n"),
            ("v2/slice/memory.max", "3000\n"),
            ("v2/slice/one/memory.max", "2000\n"),
            ("v2/slice/one/cgroup.procs", "1\n"),
            ("proc/1/comm", "pontoon\n"),
            ("proc/1/task/1/comm", "pontoon\n"),
            ("proc/1/task/2/comm", "node-n1\n"),
            ("proc/1/task/7/comm", "node-n1\n"),
        ]);
        let share = |cgroup_bytes, nodes| Some(CgroupShare::new(cgroup_bytes, nodes));
        let mut limit = CgroupLimit { cgroups, ..CgroupLimit::new(1) };
        assert_eq!(CgroupLimit { nodes_in_process: 4, ..limit.clone() }.measure(), share(2000, 4));
        assert_eq!(limit.measure(), share(2000, 1));
        let declaring = |bytes| CgroupLimit { total_bytes: Some(bytes), ..limit.clone() }.measure();
        assert_eq!(declaring(2500), share(2000, 1));
        assert_eq!(declaring(1500), Some(CgroupShare { is_declared: true, ..CgroupShare::new(1500, 1) }));
        let mut on_small_machine = CgroupLimit { total_bytes: Some(1500), machine_bytes: 1000, ..limit.clone() };
        assert_eq!(on_small_machine.measure().map(CgroupShare::bytes), Some(1000));
        let mut declared = CgroupLimit { total_bytes: Some(1500), ..limit.clone() };
        declared.measure();
        assert_eq!(declared.tightest_group.map(|group| group.limit_bytes), Some(2000), "its kernel memory counts");
        write(&[
            ("v2/slice/two/cgroup.procs", "3\n6\n"),
            ("proc/3/comm", "pontoon\n"),
            ("proc/3/task/4/comm", "node-n2\n"),
            ("proc/3/task/5/comm", "node-n3\n"),
            ("proc/6/comm", "node-exporter\n"),
            ("proc/6/task/6/comm", "node-exporter\n"),
        ]);
        assert_eq!(limit.measure(), share(3000, 3));
        write(&[("v2/slice/two/cgroup.procs", ""), ("v2/slice/memory.max", "4500\n")]);
        assert_eq!(limit.measure(), share(4500, 3));
        write(&[("v2/slice/memory.max", "max\n"), ("v2/slice/one/memory.max", "max\n")]);
        assert_eq!(limit.measure(), None);
    }

    #[test]
    fn only_a_limit_of_zero_keeps_a_node_from_following_its_cgroup() {
        let follows = |max_memory| CgroupLimit::unless_disabled(max_memory, None, 1).is_some();
        assert_eq!([None, Some(96 << 20), Some(0)].map(follows), [true, true, false]);
    }
}
