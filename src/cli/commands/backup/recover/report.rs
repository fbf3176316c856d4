//! What a recovery has found, and what may be lost.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::backup::recovery::{Salvaged, ShardSalvage, Survivors};
use crate::protocol::prose::{count_of, date, named};
use crate::topology::{Catalog, NodeName, ShardId, Slot};

/// What `--json` prints.
#[derive(Default, Serialize)]
pub struct RecoveryReport {
    pub keys: u64,
    shards: Vec<RecoveredShard>,
    /// These may lack their part of a transaction.
    aborted_slots: BTreeSet<Slot>,
}

#[derive(Serialize)]
struct RecoveredShard {
    name: String,
    lost: bool,
    survivor: Option<NodeName>,
    unread: Vec<String>,
    #[serde(flatten)]
    salvage: ShardSalvage,
}

impl RecoveryReport {
    pub fn new(
        catalog: &Catalog,
        shards: &[ShardId],
        lost: &BTreeMap<ShardId, Survivors>,
        salvaged: &Salvaged,
    ) -> Self {
        let shard = |id: &ShardId| RecoveredShard {
            name: catalog.label_of(*id),
            lost: lost.contains_key(id),
            survivor: lost.get(id).and_then(Survivors::best).cloned(),
            unread: lost.get(id).map(|survivors| survivors.unread.clone()).unwrap_or_default(),
            salvage: salvaged.shards.get(id).copied().unwrap_or_default(),
        };
        let keys = salvaged.shards.values().map(|shard| shard.keys).sum();
        Self { keys, shards: shards.iter().map(shard).collect(), aborted_slots: salvaged.aborted.clone() }
    }

    pub fn text(&self) -> String {
        let aborted =
            named(&self.aborted_slots).map(|it| format!("slots that may lack their part of a transaction: {it}"));
        Vec::from_iter(self.shards.iter().map(RecoveredShard::text).chain(aborted)).join("\n")
    }
}

impl RecoveredShard {
    fn text(&self) -> String {
        let ShardSalvage { keys, slots_from_backup, slots_without_copy, complete_ms } = self.salvage;
        let sources = self.survivor.iter().map(NodeName::as_str).chain((slots_from_backup > 0).then_some("the backup"));
        let (keys, sources) = (count_of(keys as usize, "key"), Vec::from_iter(sources).join(" and "));
        let mut text = match complete_ms.map(date) {
            Some(date) if self.lost => format!("{keys} from {sources}; writes after {date} may be lost"),
            Some(date) => format!("healthy, copied at {date}; later writes are not copied"),
            None if self.lost => "no replica survives".to_owned(),
            None => "healthy, without slots".to_owned(),
        };
        if slots_without_copy > 0 {
            text += &format!("; all keys of {} are lost", count_of(slots_without_copy as usize, "slot"));
        }
        for reason in &self.unread {
            text += &format!("\n  not read, and may have later writes: {reason}");
        }
        format!("shard {}: {text}", self.name)
    }
}
