//! The indexes of a worker's clients, and of the nodes and shards that it knows.

/// Identifies a connected client within its worker. The ID of a closed client is reused, so keep a [`ClientRef`] to refer to it later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientId(pub u32);

impl ClientId {
    /// Its position in a table of clients.
    #[inline]
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// Refers to a client that may have disconnected, even if its ID has been reused since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientRef {
    pub id: ClientId,
    /// Its [serial number](crate::proxy::clients::Client::serial).
    pub serial: u64,
}

/// The ID of the pseudo-client that owns the backend's internal requests. It has no socket. It is reserved at startup, because under the
/// reused ID of a closed client it would receive the remaining events of that client's socket.
pub const INTERNAL_CLIENT: ClientId = ClientId(0);

/// A node's index in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeIndex(pub u32);

/// A shard's index in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardIndex(pub u32);

impl NodeIndex {
    pub const fn at(self) -> usize {
        self.0 as usize
    }
}

impl ShardIndex {
    pub(crate) const NONE: Self = Self(u32::MAX);

    pub const fn at(self) -> usize {
        self.0 as usize
    }
}
