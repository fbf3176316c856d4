//! The members of a large sorted set in hash order, with their exact scores.
//!
//! Invariant: `negative_zeros` counts the members with the score -0, whose sign the score tree does not store.

use std::sync::Arc;

use super::is_negative_zero;
use crate::keyspace::collections::allocation;
use crate::keyspace::collections::packed::{Packed, PackedPart};
use crate::keyspace::collections::relocation::Relocation;
use crate::keyspace::value::element_position;

/// By how much an item is longer here than in the score tree.
pub const EXTRA_BYTES: u64 = 5;

/// A member with its [position](element_position) and score.
pub type Placed<'a> = (u64, &'a [u8], f64);

pub fn in_hash_order<'a>(members: impl Iterator<Item = (&'a [u8], f64)>) -> Vec<Placed<'a>> {
    let mut placed = Vec::from_iter(members.map(|(member, score)| (element_position(member), member, score)));
    placed.sort_unstable_by_key(|(position, member, _)| (*position, *member));
    placed
}

#[derive(Clone, Debug, Default)]
pub struct MemberIndex {
    /// Member, score in eight bytes.
    tree: Packed<4, 2>,
    negative_zeros: usize,
    /// The footprint of the large members, which the score tree holds too.
    shared_bytes: u64,
}

impl MemberIndex {
    pub fn of<'a>(members: impl Iterator<Item = (&'a [u8], f64)>) -> Self {
        let mut index = Self::default();
        for (position, member, score) in in_hash_order(members) {
            index.insert(index.tree.len(), position, PackedPart::to_share(member), score);
        }
        index
    }

    pub const fn tree(&self) -> &Packed<4, 2> {
        &self.tree
    }

    /// What it takes in addition to the score tree.
    pub fn footprint(&self) -> u64 {
        allocation::of_box::<Self>() + self.tree.footprint() - self.shared_bytes
    }

    pub const fn negative_zeros(&self) -> usize {
        self.negative_zeros
    }

    pub fn score(&self, member: &[u8]) -> Option<f64> {
        self.tree.find(element_position(member), member).map(|item| score_of(item.part(1)))
    }

    /// The member's index and score, or else the index at which it belongs.
    pub fn search(&self, member: &[u8]) -> Result<(usize, f64), usize> {
        let at = self.tree.search(element_position(member), member)?;
        Ok((at, self.tree.get(at).map_or(0.0, |item| score_of(item.part(1)))))
    }

    /// The member as a part for the score tree, which shares a large one.
    pub fn share<'a>(&'a self, member: &'a [u8]) -> PackedPart<'a> {
        if PackedPart::is_inline(member) {
            return member.into();
        }
        self.tree.find(element_position(member), member).map_or(member.into(), |item| item.share(0))
    }

    pub fn iter_from(&self, at: usize) -> impl Iterator<Item = Placed<'_>> {
        self.tree.iter_from(at).map(|item| (item.prefix(), item.part(0), score_of(item.part(1))))
    }

    pub fn insert(&mut self, at: usize, position: u64, member: PackedPart<'_>, score: f64) {
        self.shared_bytes += shared_bytes(member.bytes());
        self.tree.insert(at, position, &[member, score.to_le_bytes().as_slice().into()]);
        self.negative_zeros += usize::from(is_negative_zero(score));
    }

    pub fn change_score(&mut self, at: usize, old: f64, score: f64) {
        self.tree.overwrite(at, 1, &score.to_le_bytes());
        self.negative_zeros -= usize::from(is_negative_zero(old));
        self.negative_zeros += usize::from(is_negative_zero(score));
    }

    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let (at, score) = self.search(member).ok()?;
        self.tree.remove(at);
        self.shared_bytes -= shared_bytes(member);
        self.negative_zeros -= usize::from(is_negative_zero(score));
        Some(score)
    }

    pub fn relocate(&mut self, step: &mut Relocation) {
        self.tree.relocate(step);
    }

    /// Moves a large member of the score tree, unless anything other than this index holds it too.
    pub fn relocate_member(&mut self, step: &mut Relocation, member: &mut Arc<[u8]>) {
        if Arc::strong_count(member) == 2
            && step.wants(&**member)
            && let Some(moved) = self.tree.copy_first_part(element_position(member), member)
        {
            *member = moved;
        }
    }
}

fn score_of(bytes: &[u8]) -> f64 {
    bytes.try_into().map_or(0.0, f64::from_le_bytes)
}

const fn shared_bytes(member: &[u8]) -> u64 {
    if PackedPart::is_inline(member) { 0 } else { allocation::of_shared_bytes(member.len()) }
}
