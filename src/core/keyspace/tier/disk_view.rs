//! [`DiskView`]: the interface through which a node manages the keys of a shard that are on disk.

use crate::keyspace::Keyspace;

/// A borrowed keyspace, with the operations for `disk`: needs, fetches, pins, drops and checkpoints.
///
/// `K` is `&Keyspace` for queries, and `&mut Keyspace` for changes of residency. Neither changes the replicated state (D3).
#[derive(Debug)]
pub struct DiskView<K> {
    pub(super) keyspace: K,
}

impl Keyspace {
    #[inline]
    pub const fn disk(&self) -> DiskView<&Self> {
        DiskView { keyspace: self }
    }

    #[inline]
    pub const fn disk_mut(&mut self) -> DiskView<&mut Self> {
        DiskView { keyspace: self }
    }
}
