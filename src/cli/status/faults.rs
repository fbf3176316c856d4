//! The words for the faults that both the status report and the diagnosis show.

use super::figures::age;
use super::membership::has_other_incarnation;
use crate::protocol::internal::control::NodeReport;
use crate::topology::{Catalog, NodeName};

/// Why a shard is lost, if all its replicas are.
pub const NO_DISK_LEFT: &str = "no disk is left that had the data";

/// How a sentence refers to a node.
#[derive(Clone, Copy)]
pub enum Subject<'a> {
    /// The sentence stands in the node's row.
    It,
    Named(&'a NodeName),
}

impl Subject<'_> {
    fn part(self, part: &str) -> String {
        match self {
            Self::It => format!("its {part}"),
            Self::Named(node) => format!("the {part} of {node}"),
        }
    }

    fn name(&self) -> &str {
        match self {
            Self::It => "it",
            Self::Named(node) => node.as_str(),
        }
    }
}

pub fn stranger(node: Subject<'_>, catalog: &Catalog, report: &NodeReport) -> Option<String> {
    let text = || format!("{} is not the one the cluster knows: it is asking to rejoin", node.part("data directory"));
    has_other_incarnation(catalog, report).then(text)
}

pub fn files_gone(node: Subject<'_>, report: &NodeReport) -> Option<String> {
    let file = report.disk.missing_file.as_ref()?;
    Some(format!("{file} was deleted or replaced: {} accepts no writes, and must keep running", node.name()))
}

pub fn full_disk(node: Subject<'_>, report: &NodeReport) -> Option<String> {
    let free_mib = report.disk.free_bytes.filter(|_| report.disk.is_full)? >> 20;
    let wanted_mib = report.disk.wanted_bytes >> 20;
    let disk = node.part("disk");
    Some(format!(
        "{disk} is nearly full ({free_mib} MiB are free, {wanted_mib} are needed): it refuses writes that add data"
    ))
}

/// `seen_ms` is an offset that the caller has measured itself, before the nodes agree on it.
pub fn wrong_clock(node: Subject<'_>, report: &NodeReport, seen_ms: Option<i64>) -> Option<String> {
    let off_ms = seen_ms.or(report.clock.is_far.then_some(report.clock.off_ms))?;
    let way = if off_ms > 0 { "ahead of" } else { "behind" };
    let effect = if report.clock.is_far { "it leads no shard" } else { "keys with a TTL may expire at the wrong time" };
    let rounded = age(off_ms.unsigned_abs().saturating_add(500));
    Some(format!("{} is {rounded} {way} the others: {effect}", node.part("clock")))
}

/// For the file that some processes watch.
pub fn other_file(processes: &str, reason: &str) -> String {
    format!("the shards.toml of {processes} is not the accepted file: {reason}")
}
