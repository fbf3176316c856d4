//! Keeps the first items of a stream in some order, in linear time.

use std::cmp::Ordering;

use super::{Allowance, SearchResult};

pub trait Weigh {
    /// The memory that a value has allocated.
    fn heap_bytes(&self) -> usize;
}

/// Every call must pass the same total order.
#[derive(Debug)]
pub struct TopN<T> {
    items: Vec<T>,
    limit: usize,
    /// Whether the item at `limit - 1` is the last of the first `limit`, so that no later one is needed.
    has_bound: bool,
}

impl<T: Weigh> TopN<T> {
    pub const fn new(limit: usize) -> Self {
        Self { items: Vec::new(), limit, has_bound: false }
    }

    /// A vector may have twice the capacity that it needs.
    fn bytes_of(item: &T) -> usize {
        2 * size_of::<T>() + item.heap_bytes()
    }

    #[inline]
    pub fn push(&mut self, item: T, order: impl Fn(&T, &T) -> Ordering, allowance: &mut Allowance) -> SearchResult {
        if self.limit == 0 || self.has_bound && order(&item, &self.items[self.limit - 1]).is_ge() {
            return Ok(());
        }
        allowance.add(Self::bytes_of(&item))?;
        self.items.push(item);
        if self.items.len() / 2 >= self.limit {
            self.shrink(&order, allowance);
        }
        Ok(())
    }

    /// An item that is known to be behind all wanted ones, or the last of them.
    pub fn bound(&self) -> Option<&T> {
        self.has_bound.then(|| &self.items[self.limit - 1])
    }

    fn shrink(&mut self, order: &dyn Fn(&T, &T) -> Ordering, allowance: &mut Allowance) {
        self.items.select_nth_unstable_by(self.limit - 1, order);
        allowance.release(self.items.drain(self.limit..).map(|item| Self::bytes_of(&item)).sum());
        self.has_bound = true;
    }

    pub fn into_sorted(mut self, order: &dyn Fn(&T, &T) -> Ordering) -> Vec<T> {
        self.items.sort_unstable_by(order);
        self.items.truncate(self.limit);
        self.items
    }
}
