//! `pontoon release-locks SHARD`: releases the slot locks of cross-shard transactions whose coordinator shard is permanently lost.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, bail};
use serde::Serialize;

use crate::cli::args::ReleaseLocksArgs;
use crate::cli::confirm;
use crate::cli::status::gather::{Gathered, catalog_of, gather};
use crate::protocol::internal::control::{ControlReply, ControlRequest, ReleasedSlot};
use crate::protocol::prose::{count_of, named};
use crate::topology::{Catalog, NodeName, ShardId, ShardName};

/// The interval and the maximum number of polls while waiting for the locks to be released.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const POLLS_MAX: usize = 100;

/// The `--json` output for a shard in which locks were released.
#[derive(Debug, Serialize)]
struct ReleasedLocks {
    shard: ShardName,
    slots: Vec<ReleasedSlot>,
}

pub async fn release(args: &ReleaseLocksArgs) -> anyhow::Result<()> {
    let (operator, config, gathered) = args.files.gather("release-locks").await?;
    let (catalog, name) = (catalog_of(&gathered)?, &args.shard);
    let record = catalog.shard_named(name).with_context(|| format!("there is no shard `{name}`"))?;
    let coordinator = record.id;
    if let Some((node, _)) = gathered.leader(coordinator) {
        bail!("refused: node {node} leads shard {name}, and releases its locks automatically");
    }
    let is_down = |node: &&NodeName| gathered.reports().all(|report| report.node != **node);
    let down = BTreeSet::from_iter(record.all_replicas().map(|replica| &replica.node).filter(is_down));
    if let Some(down) = named(down).filter(|_| !args.disks_lost) {
        bail!(
            "refused: nodes of shard {name} are down ({down}). Start them, and the shard finishes its transactions by itself. \
             Only if their disks are lost, add --disks-lost"
        );
    }
    if !args.yes && catalog.data_shards().iter().any(|shard| has_locks(&gathered, shard.id, coordinator)) {
        let question = format!("Transactions of shard {name} may take effect on only some of their shards. Continue?");
        confirm(&question, "--yes releases the locks")?;
        if let Some((node, _)) = gather(&operator, &config).await.leader(coordinator) {
            bail!("nothing was changed: node {node} leads shard {name} now");
        }
    }
    let mut released = Vec::new();
    for shard in catalog.data_shards().iter().filter(|shard| has_locks(&gathered, shard.id, coordinator)) {
        let Some(target) = gathered.leader_target(shard.id) else { continue };
        match operator.ask(target, &ControlRequest::ReleaseLocks { shard: shard.id, coordinator }).await? {
            ControlReply::Released(slots) => released.push(ReleasedLocks { shard: shard.name.clone(), slots }),
            other => bail!("shard {}: unexpected response: {other:?}", shard.name),
        }
    }
    args.output.show(&released, &text_of(&released, name))?;
    for _ in 0..POLLS_MAX {
        let gathered = gather(&operator, &config).await;
        if !catalog.data_shards().iter().any(|shard| has_locks(&gathered, shard.id, coordinator)) {
            return all_were_asked(&gathered, catalog, coordinator);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bail!("some locks of shard {name} are still held: `pontoon status` shows where")
}

fn all_were_asked(gathered: &Gathered, catalog: &Catalog, coordinator: ShardId) -> anyhow::Result<()> {
    let others = catalog.data_shards().iter().filter(|shard| shard.id != coordinator);
    let unled: Vec<&str> = others.filter(|it| gathered.leader(it.id).is_none()).map(|it| it.name.as_str()).collect();
    if !unled.is_empty() {
        bail!(
            "these shards have no leader, and may still have locks: {}. Run it again when they have one",
            unled.join(", ")
        );
    }
    Ok(())
}

/// Whether the leader of `shard` reports locks held by `coordinator`.
fn has_locks(gathered: &Gathered, shard: ShardId, coordinator: ShardId) -> bool {
    let locks = gathered.leader(shard).into_iter().flat_map(|(_, replica)| &replica.activity.locks);
    locks.into_iter().any(|lock| lock.coordinator == coordinator)
}

fn text_of(released: &[ReleasedLocks], coordinator: &ShardName) -> String {
    if released.is_empty() {
        return format!("no shard that has a leader has locks of shard {coordinator}");
    }
    let mut out = String::new();
    for ReleasedLocks { shard, slots } in released {
        let count = count_of(slots.len(), "slot");
        out += &format!("shard {shard}: {count} released; these may lack their part of a transaction:\n");
        for ReleasedSlot { slot, keys, has_more } in slots {
            let keys = if keys.is_empty() { "no keys".to_owned() } else { keys.join(", ") };
            out += &format!("  slot {slot}: {keys}{}\n", if *has_more { ", ..." } else { "" });
        }
    }
    out
}
