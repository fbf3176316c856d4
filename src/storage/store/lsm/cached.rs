//! Lookups that use only the block cache and the page cache. On a miss, the kernel may start a read, but does not wait for its data.
//!
//! They treat every failure as a miss, a wrong checksum included. The blocking read that follows reports it.
//!
//! The library has only blocking reads, so this searches a table's blocks itself, with `preadv2(RWF_NOWAIT)` on files
//! that are already open. Where that call is not supported, only the block cache can answer.

use lsm_tree::table::block::BlockType;
use lsm_tree::table::{Block, BlockHandle, DataBlock, IndexBlock};
use lsm_tree::{CompressionType, InternalValue, SeqNo, Table, TreeId};

use super::Stores;
use crate::storage::disk::read_cached;
use crate::storage::store::NotCached;

/// A table's newest entry for a key.
pub fn find(stores: &Stores, tree: TreeId, table: &Table, key: &[u8]) -> Result<Option<InternalValue>, NotCached> {
    let id = (tree, table.id()).into();
    let load = |handle: BlockHandle, block_type: BlockType| {
        if let Some(block) = stores.cache.get_block(id, handle.offset()) {
            return Ok(block);
        }
        // Opening a file may block.
        let file = stores.descriptors.access_for_table(&id).ok_or(NotCached)?;
        let bytes = read_cached(&file, *handle.offset(), handle.size() as usize).ok_or(NotCached)?;
        let block = Block::from_reader(&mut &bytes[..], CompressionType::None).map_err(|_| NotCached)?;
        if block.header.block_type != block_type {
            return Err(NotCached);
        }
        stores.cache.insert_block(id, handle.offset(), block.clone());
        Ok(block)
    };
    let index_levels = if table.regions.index.is_some() { 2 } else { 1 };
    let mut handle = table.regions.tli;
    for _ in 0..index_levels {
        let index = IndexBlock::new(load(handle, BlockType::Index)?);
        let Some(child) = child_for(&index, key) else { return Ok(None) };
        handle = child;
    }
    Ok(DataBlock::new(load(handle, BlockType::Data)?).point_read(key, SeqNo::MAX))
}

/// The first block that ends at or after a key.
fn child_for(index: &IndexBlock, key: &[u8]) -> Option<BlockHandle> {
    let mut children = index.iter();
    if !children.seek(key, SeqNo::MAX) {
        return None;
    }
    children.next().map(|child| BlockHandle::new(child.offset, child.size))
}
