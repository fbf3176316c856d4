//! Keeps the tables' Bloom filters in memory, within one budget for all stores.
//!
//! The library's cache cannot: it has four partitions per CPU, and drops any block that is larger than one of them. A table whose filter
//! does not fit is searched without it, which reads far less than the filter.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use lsm_tree::table::Block;
use lsm_tree::table::filter::block::FilterBlock;
use lsm_tree::{CompressionType, Table};

/// The bytes that are left for filters.
#[derive(Clone)]
pub struct BloomBudget(Arc<AtomicU64>);

pub struct BloomFilter {
    block: FilterBlock,
    _share: Share,
}

/// Returns its bytes to the budget when it is dropped.
struct Share(BloomBudget, u64);

impl BloomBudget {
    pub fn new(bytes: u64) -> Self {
        Self(Arc::new(bytes.into()))
    }

    /// Returns `None` if the filter does not fit or cannot be read. Blocks.
    #[allow(clippy::disallowed_methods, reason = "the library's files are outside of the simulation")]
    pub fn load(&self, table: &Table) -> Option<Arc<BloomFilter>> {
        let region = table.regions.filter?;
        self.0.try_update(Relaxed, Relaxed, |left| left.checked_sub(region.size().into())).ok()?;
        let share = Share(self.clone(), region.size().into());
        let block = Block::from_file(&File::open(&*table.path).ok()?, region, CompressionType::None).ok()?;
        Some(Arc::new(BloomFilter { block: FilterBlock::new(block), _share: share }))
    }
}

impl BloomFilter {
    pub fn excludes(&self, hash: u64) -> bool {
        matches!(self.block.maybe_contains_hash(hash), Ok(false))
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let Self(BloomBudget(left), bytes) = self;
        left.fetch_add(*bytes, Relaxed);
    }
}
