//! Fuses the two rankings of `FT.HYBRID`. A shard's part has its best hits of each, from one state.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::cell::order_numbers;
use super::errors::{self, SearchResult};
use super::hits::first_hits;
use super::query::{Nearest, Query};
use super::{Allowance, Metric, Rank, Scorer};
use crate::protocol::wire::Wire;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ranking {
    Text,
    Vector,
    Fused,
}

impl Ranking {
    /// Ties affect the fused scores. Redis breaks them by age, and shorter keys first does the same for numbered keys.
    pub fn order(self, one: &Rank<'_>, other: &Rank<'_>) -> Ordering {
        let [first, second] = [one, other].map(|rank| if self == Self::Vector { rank.distance } else { -rank.score });
        order_numbers(first, second).then_with(|| (one.key.len(), one.key).cmp(&(other.key.len(), other.key)))
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Method {
    /// Cormack, Clarke and Büttcher, 2009.
    ReciprocalRank { constant: f64 },
    /// With the weights of the text's score and of the similarity.
    Linear { weights: [f64; 2] },
}

#[derive(Debug)]
pub struct Fusion {
    /// It always has a `KNN` clause.
    pub vector_query: Query,
    pub(super) radius: Option<f64>,
    pub(super) method: Method,
    pub(super) window: usize,
}

pub(super) struct FusedHit<'a> {
    /// With the fused score.
    rank: Rank<'a>,
    /// The text's score and the similarity, if it is in those rankings.
    scores: [Option<f64>; 2],
    pub content: &'a [u8],
}

impl FusedHit<'_> {
    pub fn score(&self, ranking: Ranking) -> Option<f64> {
        if ranking == Ranking::Fused { Some(self.rank.score) } else { self.scores[ranking as usize] }
    }
}

impl Fusion {
    const fn nearest(&self) -> &Nearest {
        self.vector_query.nearest.as_ref().expect("it is a vector search")
    }

    /// The two rankings, each with its length.
    pub const fn rankings(&self) -> [(Ranking, usize); 2] {
        [(Ranking::Text, self.window), (Ranking::Vector, self.nearest().count)]
    }

    fn similarity(&self, distance: f64) -> f64 {
        match self.nearest().probe.options.metric {
            Metric::L2 => 1.0 / (1.0 + distance),
            Metric::Cosine => (2.0 - distance) / 2.0,
            // This grows with the distance, but Redis's tests require it.
            Metric::InnerProduct => (1.0 + distance) / 2.0,
        }
    }

    /// The hits of both rankings, in the order of their fused scores.
    pub(super) fn fuse<'a>(
        &self,
        parts: &[&'a [u8]],
        scorer: Scorer,
        allowance: &mut Allowance,
    ) -> SearchResult<Vec<FusedHit<'a>>> {
        /// The cost of finding a hit in the map, and of sorting it.
        const HIT_STEPS: usize = 32;
        let mut fused = BTreeMap::new();
        for (ranking, count) in self.rankings() {
            let halves: Option<Vec<_>> = parts.iter().map(|part| <&[u8]>::all_in(part).nth(ranking as usize)).collect();
            let halves = halves.ok_or(errors::MALFORMED)?;
            let (_, hits) = first_hits(&halves, count, &|one, other| ranking.order(&one.rank, &other.rank), allowance)?;
            allowance.add(hits.len() * 3 * size_of::<FusedHit<'_>>())?;
            allowance.spend(hits.len() * HIT_STEPS)?;
            let divisor = scorer.divisor(hits.iter().map(|hit| hit.rank.score));
            for (hit, position) in hits.into_iter().zip(1..) {
                let Rank { key, score, distance, .. } = hit.rank;
                let score = match ranking {
                    Ranking::Text => score / divisor,
                    _ if self.radius.is_none_or(|radius| distance <= radius) => self.similarity(distance),
                    _ => break,
                };
                let new = FusedHit { rank: Rank { score: 0.0, ..hit.rank }, scores: [None; 2], content: hit.content };
                let entry = fused.entry(key).or_insert(new);
                entry.scores[ranking as usize] = Some(score);
                entry.rank.score += match self.method {
                    Method::ReciprocalRank { constant } => 1.0 / (constant + f64::from(position)),
                    Method::Linear { weights } => weights[ranking as usize] * score,
                };
            }
        }
        let mut hits = Vec::from_iter(fused.into_values());
        hits.sort_unstable_by(|one, other| Ranking::Fused.order(&one.rank, &other.rank));
        Ok(hits)
    }
}
