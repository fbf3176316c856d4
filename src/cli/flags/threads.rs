//! The number of threads of a node: the flag, and its default.

use clap::Args;

use crate::net::scheduling::Cpus;

/// The flag that `node` and `dev` share.
#[derive(Clone, Copy, Debug, Args)]
pub struct ThreadsFlag {
    /// Number of threads on which a node runs its shards, up to 256; it may differ at every start
    /// [default: the number of CPUs, divided by the nodes that the shards.toml puts on this host, but at most 64, and one per 32 MiB of memory]
    #[arg(long, env = "PONTOON_THREADS", value_parser = clap::value_parser!(u16).range(1..=THREADS_MAX as i64))]
    threads: Option<u16>,
}

const THREADS_MAX: usize = 256;
/// A node has no more engines than this. Each worker of a proxy takes over half a MiB, and has a connection to every node.
const DEFAULT_THREADS_MAX: usize = 64;

impl ThreadsFlag {
    /// For a node in its own process. The CPUs available to it may already be its share, as in a container, so only the machine's CPUs
    /// are divided.
    pub fn of_node(self, cpus: Cpus, nodes_on_host: usize) -> usize {
        self.threads.map_or_else(|| share(cpus.machine, nodes_on_host).min(cpus.available), usize::from)
    }

    /// For each of the nodes that share this process.
    pub fn of_dev_node(self, cpus: Cpus, nodes: usize) -> usize {
        self.threads.map_or_else(|| share(cpus.available, nodes), usize::from)
    }
}

/// The threads for one of several equal users of these CPUs.
pub fn share(cpus: usize, users: usize) -> usize {
    (cpus / users.max(1)).clamp(1, DEFAULT_THREADS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT: ThreadsFlag = ThreadsFlag { threads: None };

    #[test]
    fn a_node_takes_its_share_of_the_machine_as_far_as_it_is_available() {
        let threads = |available, machine, nodes| DEFAULT.of_node(Cpus { available, machine }, nodes);
        assert_eq!([1, 3, 16, 17].map(|nodes| threads(16, 16, nodes)), [16, 5, 1, 1]);
        assert_eq!([1, 4, 8].map(|nodes| threads(4, 16, nodes)), [4, 4, 2], "with a quota of 4 CPUs");
        assert_eq!((threads(512, 512, 1), threads(2, 2, 0)), (DEFAULT_THREADS_MAX, 2));
    }

    #[test]
    fn the_nodes_of_dev_share_what_their_process_has() {
        let threads = |available| DEFAULT.of_dev_node(Cpus { available, machine: 64 }, 3);
        assert_eq!([1, 2, 5, 6, 16].map(threads), [1, 1, 1, 2, 5]);
    }

    #[test]
    fn the_flag_overrides_the_default() {
        let (flag, cpus) = (ThreadsFlag { threads: Some(8) }, Cpus { available: 2, machine: 2 });
        assert_eq!((flag.of_node(cpus, 3), flag.of_dev_node(cpus, 3)), (8, 8));
    }
}
