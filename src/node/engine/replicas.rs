//! An engine's replicas, by shard. Every request and message looks one up, and every turn of a replica borrows it.
//!
//! Invariant: `shards` is sorted, and as long as `places`.

use crate::node::replica::Replica;
use crate::topology::ShardId;

#[derive(Default)]
pub struct Replicas {
    shards: Vec<ShardId>,
    /// A place is empty while its replica is [lent](Self::lend).
    places: Vec<Option<Box<Replica>>>,
}

impl Replicas {
    /// The number of replicas, including one that is lent.
    pub const fn len(&self) -> usize {
        self.shards.len()
    }

    #[inline]
    fn position(&self, shard: ShardId) -> Option<usize> {
        // Often an engine has all shards, and their IDs are consecutive.
        let usual = shard.0.wrapping_sub(self.shards.first()?.0) as usize;
        if self.shards.get(usual) == Some(&shard) { Some(usual) } else { self.shards.binary_search(&shard).ok() }
    }

    #[inline]
    pub fn get(&self, shard: &ShardId) -> Option<&Replica> {
        self.places[self.position(*shard)?].as_deref()
    }

    #[inline]
    pub fn get_mut(&mut self, shard: &ShardId) -> Option<&mut Replica> {
        let position = self.position(*shard)?;
        self.places[position].as_deref_mut()
    }

    pub fn contains_key(&self, shard: &ShardId) -> bool {
        self.get(shard).is_some()
    }

    /// In the order of their shards.
    pub fn values(&self) -> impl Iterator<Item = &Replica> {
        self.places.iter().filter_map(Option::as_deref)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Replica> {
        self.places.iter_mut().filter_map(Option::as_deref_mut)
    }

    /// Adds a replica, or replaces that of its shard.
    pub fn insert(&mut self, replica: Box<Replica>) {
        match self.shards.binary_search(&replica.shard()) {
            Ok(position) => self.places[position] = Some(replica),
            Err(position) => {
                self.shards.insert(position, replica.shard());
                self.places.insert(position, Some(replica));
            }
        }
    }

    pub fn remove(&mut self, shard: &ShardId) -> Option<Box<Replica>> {
        let position = self.position(*shard)?;
        self.shards.remove(position);
        self.places.remove(position)
    }

    /// Takes a replica out, so that the engine can pass it to its own methods. Call [`Self::take_back`] afterwards.
    #[inline]
    pub fn lend(&mut self, shard: ShardId) -> Option<Box<Replica>> {
        let position = self.position(shard)?;
        self.places[position].take()
    }

    #[inline]
    pub fn take_back(&mut self, replica: Box<Replica>) {
        let position = self.position(replica.shard()).expect("a lent replica keeps its place");
        debug_assert!(self.places[position].is_none(), "the replica was lent");
        self.places[position] = Some(replica);
    }
}
