//! The order of hits, and how a proxy merges those of all shards.

use std::cmp::Ordering;

use super::cell::{directed, order_numbers};
use super::errors::{self, SearchResult};
use super::rows::{FRAMING_BYTES, label, write_result, write_results};
use super::{Allowance, Cell, Page, Plan, TopN, Weigh};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::wire::Wire;

/// What decides a hit's place.
#[derive(Debug)]
pub struct Rank<'a> {
    pub key: &'a [u8],
    pub sort: Cell<'a>,
    pub score: f64,
    pub distance: f64,
}

#[derive(Debug)]
pub struct Hit<'a> {
    pub rank: Rank<'a>,
    /// For a search, its fields in RESP. For an aggregation, its encoded row.
    pub content: &'a [u8],
}

impl Rank<'_> {
    #[inline]
    pub fn order_by_distance(&self, other: &Self) -> Ordering {
        order_numbers(self.distance, other.distance).then_with(|| self.key.cmp(other.key))
    }

    pub fn order_in(&self, other: &Self, page: &Page) -> Ordering {
        if page.sort.is_none() {
            return order_numbers(-self.score, -other.score).then_with(|| self.order_by_distance(other));
        }
        self.sort
            .order(&other.sort, page.is_descending)
            .then_with(|| directed(self.key.cmp(other.key), page.is_descending))
    }
}

impl Weigh for Hit<'_> {
    fn heap_bytes(&self) -> usize {
        self.rank.sort.heap_bytes()
    }
}

impl<'a> Wire<'a> for Hit<'a> {
    fn put(&self, out: &mut Vec<u8>) {
        self.rank.key.put(out);
        self.rank.sort.put(out);
        self.rank.score.put(out);
        self.rank.distance.put(out);
        self.content.put(out);
    }

    fn take(rest: &mut &'a [u8]) -> Option<Self> {
        let rank = Rank {
            key: Wire::take(rest)?,
            sort: Wire::take(rest)?,
            score: Wire::take(rest)?,
            distance: Wire::take(rest)?,
        };
        Some(Self { rank, content: Wire::take(rest)? })
    }
}

/// Returns the sum of the parts' totals, and their first `count` hits.
pub(super) fn first_hits<'a>(
    parts: &[&'a [u8]],
    count: usize,
    order: &dyn Fn(&Hit<'a>, &Hit<'a>) -> Ordering,
    allowance: &mut Allowance,
) -> SearchResult<(u64, Vec<Hit<'a>>)> {
    let mut total = 0;
    let mut best = TopN::new(count);
    for mut part in parts.iter().copied() {
        total += u64::take(&mut part).ok_or(errors::MALFORMED)?;
        while !part.is_empty() {
            best.push(Hit::take(&mut part).ok_or(errors::MALFORMED)?, order, allowance)?;
        }
    }
    Ok((total, best.into_sorted(order)))
}

pub(super) fn nearest_hits<'a>(
    parts: &[&'a [u8]],
    count: usize,
    allowance: &mut Allowance,
) -> SearchResult<Vec<Hit<'a>>> {
    Ok(first_hits(parts, count, &|one, other| one.rank.order_by_distance(&other.rank), allowance)?.1)
}

/// Writes the reply to `FT.SEARCH`, given the parts of all shards. After an error, it has written nothing.
pub fn merge_hits<'a>(
    plan: &Plan,
    page: &Page,
    parts: &[&'a [u8]],
    allowance: &mut Allowance,
    reply: &mut ReplyWriter<'_>,
) -> SearchResult {
    let order: &dyn Fn(&Hit<'a>, &Hit<'a>) -> Ordering = &|one, other| one.rank.order_in(&other.rank, page);
    let (total, mut hits) = if let Some(nearest) = &plan.query.nearest {
        let mut hits = nearest_hits(parts, nearest.count, allowance)?;
        hits.sort_unstable_by(order);
        (hits.len() as u64, hits)
    } else {
        first_hits(parts, page.offset + page.limit, order, allowance)?
    };
    let divisor = plan.scorer.divisor(hits.iter().map(|hit| hit.rank.score));
    hits.truncate(page.offset + page.limit);
    let hits = hits.get(page.offset..).unwrap_or_default();
    allowance.add(hits.iter().map(|hit| FRAMING_BYTES + hit.rank.key.len() + hit.content.len()).sum())?;
    let width = 1 + usize::from(page.has_scores) + usize::from(page.has_content);
    write_results(total, hits.len(), width, reply, |reply| {
        for hit in hits {
            write_result(width, reply, |reply| {
                label("id", reply);
                reply.bulk(hit.rank.key);
                if page.has_scores {
                    label("score", reply);
                    reply.double(hit.rank.score / divisor);
                }
                if page.has_content {
                    label("extra_attributes", reply);
                    reply.raw(hit.content);
                }
            });
        }
    });
    Ok(())
}
