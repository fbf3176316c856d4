//! How many clients a proxy accepts. The limit is the whole process's, because the kernel spreads connections unevenly over the workers.

use super::container::ProxyContainer;
use super::start::ProxyOptions;
use crate::net::descriptors;
use crate::topology::ShardsFile;

/// File descriptors that are reserved from clients, up to a quarter of the limit. Server connections, the file and metrics need some,
/// and a client that blocks or watches keys needs a second one.
const RESERVED_MAX: usize = 512;
/// What a worker needs besides its listeners and links: for polling, and for its mail.
pub(crate) const WORKER_DESCRIPTORS: usize = 4;
/// What the rest of the process needs.
const OTHER_DESCRIPTORS: usize = 64;

/// `listeners` is the number of listening sockets of each worker.
pub(super) fn clients_max(options: &ProxyOptions, container: Option<ProxyContainer>, listeners: usize) -> usize {
    let workers = options.workers.max(1);
    let by_memory = container.map_or(usize::MAX, ProxyContainer::clients_max);
    let wanted = by_memory.min(options.limits.connections_max.saturating_mul(workers));
    let servers = count_servers(&options.file);
    let clients_max =
        within_descriptors(wanted, descriptors_max(), workers * (servers + listeners + WORKER_DESCRIPTORS));
    if clients_max < wanted {
        tracing::info!(clients_max, "the file descriptor limit caps the number of clients");
    }
    clients_max
}

/// The most workers that a proxy starts by default. Their descriptors take no more than is reserved anyway, or an eighth of the limit, so
/// more CPUs cost few clients.
pub fn default_workers_max(file: &ShardsFile) -> usize {
    descriptors::raise_limit();
    workers_within(descriptors_max(), count_servers(file))
}

fn workers_within(descriptors: usize, servers: usize) -> usize {
    let spare = RESERVED_MAX.min(descriptors / 4).saturating_sub(OTHER_DESCRIPTORS);
    (spare.max(descriptors / 8) / (servers + 1 + WORKER_DESCRIPTORS)).max(1)
}

fn count_servers(file: &ShardsFile) -> usize {
    match file {
        ShardsFile::Cluster(config) => config.nodes.len(),
        ShardsFile::Groups(config) => config.shards.iter().map(|group| group.servers.len()).sum(),
    }
}

pub(crate) fn descriptors_max() -> usize {
    descriptors::limit().and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

/// Caps a limit on connections, so that the workers keep the descriptors that they need. No client can be served without those.
pub(crate) fn within_descriptors(wanted: usize, descriptors: usize, of_workers: usize) -> usize {
    let needed = of_workers + OTHER_DESCRIPTORS.min(descriptors / 8);
    let reserved = RESERVED_MAX.min(descriptors / 4).max(needed);
    wanted.min(descriptors.saturating_sub(reserved)).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_descriptors_for_the_links_of_all_workers() {
        assert_eq!(within_descriptors(200_000, 1_048_576, 32), 200_000);
        assert_eq!(within_descriptors(50_000, usize::MAX, 8), 50_000);
        assert_eq!(within_descriptors(100_000, 20_000, 16), 19_488);
        assert_eq!(within_descriptors(100_000, 20_000, 64 * 105), 13_216, "64 workers and 100 nodes");
        assert_eq!(within_descriptors(100, 1024, 32), 100, "what was asked for is not raised");
        assert_eq!(within_descriptors(50_000, 16, 64), 1);
    }

    #[test]
    fn few_descriptors_lower_the_default_number_of_workers() {
        assert_eq!([64, 1024, 4096, 1_048_576].map(|descriptors| workers_within(descriptors, 3)), [1, 24, 64, 16_384]);
    }
}
