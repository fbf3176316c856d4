//! A node's part in `pontoon recover` (docs/internals/recovery.md).
//!
//! A node admits one upload at a time, so a superseded upload cannot finish over the latest one (L7).

use super::with_replica;
use crate::net::spawn_blocking;
use crate::node::replica::Replica;
use crate::node::shell::data_dir::NodeDataError;
use crate::node::shell::runtime::SharedNode;
use crate::protocol::internal::backup::{ANSWERED_BYTES, BackupAnswer, EntryId};
use crate::protocol::internal::txn::{TxnBody, TxnMessage};
use crate::protocol::wire::Wire;
use crate::topology::{Catalog, LogIndex, ReplicaId, ShardId, ShardRecord};

pub fn read_tail(replica: &Replica, index: LogIndex, skip: u64) -> Result<Vec<u8>, &'static str> {
    const GONE: &str = "its log has changed";
    const COMPACTED: &str = "an entry is no longer in memory: restart the node";
    // The log is intact even if a poison entry has destroyed the state.
    if !replica.log().quarantine().is_active() {
        replica.log().trusted_state()?;
    }
    let group = replica.group();
    let last = EntryId { index: group.last_index(), term: group.term_at(group.last_index()).ok_or(GONE)? };
    let data = if index <= last.index { group.logged_entry(index).ok_or(COMPACTED)?.data } else { Default::default() };
    let rest = data.get(skip as usize..).ok_or(GONE)?;
    let (bytes, more) = rest.split_at(rest.len().min(ANSWERED_BYTES));
    Ok(BackupAnswer::Logged { last, has_more: !more.is_empty(), bytes }.encoded())
}

/// Returns the response and the summary's JSON.
pub async fn summarize(shared: &SharedNode, shard: ShardId, lost: Vec<ShardId>) -> Result<[Vec<u8>; 2], String> {
    let summarize = move |replica: &mut Replica, now| {
        // This makes the next summary fresher.
        replica.probe();
        Ok((replica.reads().age(now), replica.log().trusted_state()?.summary(&lost)))
    };
    let (age, summary) = with_replica(shared, shard, summarize).await?;
    Ok([BackupAnswer::Summarized { age }.encoded(), serde_json::to_vec(&summary).expect("it is plain data")])
}

pub async fn seal(shared: &SharedNode, shard: ShardId) -> Result<(), String> {
    let record = with_replica(shared, shard, |replica, _| Ok(replica.seal())).await?;
    let files = shared.borrow().data().poison_files().clone();
    let saved = spawn_blocking(move || files.save(shard, &record)).await.map_err(|error| error.to_string())?;
    saved.map_err(|error| error.to_string())
}

/// Passes a commit decision on, as if its lost coordinator had sent it.
pub fn finish(shared: &SharedNode, (to, from): (ShardId, ShardId), lock: u64, work: &[u8]) {
    let message = TxnMessage { to, from, replica: ReplicaId(0), body: TxnBody::Finish { lock, work } }.encoded();
    shared.borrow().engines().post(to, move |it| it.engine.peer_cross_shard(&message, it.now, it.wall, it.answers));
}

/// Bootstraps a replica of a seeded shard. The node serves other shards meanwhile, so another thread loads the snapshot.
pub async fn seed_replica(
    shared: &SharedNode,
    catalog: &Catalog,
    shard: &ShardRecord,
    id: ReplicaId,
) -> Result<Replica, NodeDataError> {
    let work = shared.borrow().data().seeding(catalog, shard, id)?;
    let Some(work) = work else { return shared.borrow_mut().data_mut().give_birth(catalog, shard, id) };
    let newborn = spawn_blocking(work).await.map_err(|error| NodeDataError::Init(error.to_string()))??;
    shared.borrow_mut().data_mut().bear((shard.id, id, shard.place(id)), newborn)
}
