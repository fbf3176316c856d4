//! `pontoon release-locks SHARD`: releases the slot locks of cross-shard transactions whose coordinator shard is permanently lost.

use std::fmt::Write;
use std::time::Duration;

use anyhow::{Context, bail};
use serde::Serialize;

use crate::cli::args::ReleaseLocksArgs;
use crate::cli::{print, print_json};
use crate::cluster_view::config_file;
use crate::protocol::internal::control::{ControlReply, ControlRequest, ReleasedSlot};
use crate::protocol::prose::count_of;
use crate::status::gather::{Gathered, catalog_of, gather};
use crate::topology::{Catalog, ShardId, ShardName};

/// The interval and the maximum number of polls while waiting for the locks to be released.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
const LOOKS_MAX: usize = 100;

/// The `--json` output for a shard in which locks were released.
#[derive(Debug, Serialize)]
struct ReleasedLocks {
    shard: ShardName,
    slots: Vec<ReleasedSlot>,
}

pub async fn release(args: &ReleaseLocksArgs) -> anyhow::Result<()> {
    let config = config_file::load_cluster(&args.config)?;
    let operator = args.secret.operator("release-locks", &args.config)?;
    let gathered = gather(&operator, &config).await;
    let (catalog, name) = (catalog_of(&gathered)?, &args.shard);
    let coordinator = catalog.shard_named(name).with_context(|| format!("there is no shard `{name}`"))?.id;
    if let Some((node, _)) = gathered.leader(coordinator) {
        bail!("refused: node {node} leads shard {name}, and releases its locks automatically");
    }
    let (targets, mut released) = (gathered.targets(), Vec::new());
    for shard in catalog.data_shards().iter().filter(|shard| has_locks(&gathered, shard.id, coordinator)) {
        let leader = gathered.leader(shard.id).map(|(node, _)| node);
        let Some(target) = targets.iter().find(|target| Some(&target.node) == leader) else { continue };
        match operator.ask(target, &ControlRequest::ReleaseLocks { shard: shard.id, coordinator }).await? {
            ControlReply::Released(slots) => released.push(ReleasedLocks { shard: shard.name.clone(), slots }),
            other => bail!("shard {}: unexpected response: {other:?}", shard.name),
        }
    }
    if args.json { print_json(&released) } else { print(text_of(&released, name).trim_end()) }?;
    for _ in 0..LOOKS_MAX {
        let gathered = gather(&operator, &config).await;
        if !catalog.data_shards().iter().any(|shard| has_locks(&gathered, shard.id, coordinator)) {
            return all_were_asked(&gathered, catalog, coordinator);
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
    bail!("some locks of shard {name} have not ended: `pontoon status` says where")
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
    let mut out = String::new();
    let mut line = |text: String| writeln!(out, "{text}").expect("a String takes all text");
    if released.is_empty() {
        line(format!("no shard that has a leader has locks of shard {coordinator}"));
    }
    for ReleasedLocks { shard, slots } in released {
        line(format!(
            "shard {shard}: {} released; these may lack their part of a transaction:",
            count_of(slots.len(), "slot")
        ));
        for ReleasedSlot { slot, keys, has_more } in slots {
            let keys = if keys.is_empty() { "no keys".to_owned() } else { keys.join(", ") };
            line(format!("  slot {slot}: {keys}{}", if *has_more { ", ..." } else { "" }));
        }
    }
    out
}
