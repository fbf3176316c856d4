//! Runs a query on the postings, one term at a time, and yields its [`Candidates`].
//!
//! A clause is left to the rows if postings cannot decide it, if other clauses have left only a few candidates, or if its postings would
//! take too much memory.
//!
//! The cheapest clause runs first. Postings cannot decide cut values, shared document IDs, phrases, radii or
//! `ismissing`. Each candidate also gets an upper bound on its score, and a certain match whose bound is below the top
//! N is counted without reading its row.
//!
//! Once some clauses that the whole query requires have run, the postings of other documents are skipped. What is then said about those
//! documents may be wrong, but the intersection drops them.

use std::ops::Range;

use super::bm25::Bm25;
use super::candidates::{Candidates, IdFilter, Matches, Verdict};
use super::charge;
use super::dictionary::pattern_of;
use super::doc_id::{DocId, only};
use super::execute::expect_steps;
use super::postings::{Occurrence, POSTINGS_PER_STEP, PostingList, Span, count_in, reading_steps};
use super::vectors::{GraphThresholds, Shortlist};
use super::view::{LOOKUP_STEPS, View};
use crate::keyspace::Keyspace;
use crate::keyspace::commands::geo::GeoPoint;
use crate::protocol::search::query::{Clause, Query};
use crate::protocol::search::{Allowance, SearchResult};

/// What a posting takes in its list, and in the input and the output of a merge.
pub const POSTING_BYTES: usize = size_of::<Occurrence>() + 2 * size_of::<(DocId, Verdict)>();
/// About how many postings can be read in the time that one row takes.
const POSTINGS_PER_ROW: usize = 32;
/// A query that cannot have this many postings is not estimated.
const ESTIMATED_POSTINGS_MIN: usize = 100_000;

pub struct Retrieved {
    pub candidates: Candidates,
    /// For each term, the candidates' postings in all text fields, if they were read for its score.
    pub lists: Vec<Option<PostingList>>,
    /// What both count in the allowance.
    pub bytes: usize,
}

pub fn retrieve(
    keyspace: &Keyspace,
    view: &View<'_>,
    query: &Query,
    bm25: Option<&Bm25>,
    allowance: &mut Allowance,
) -> SearchResult<Retrieved> {
    let (mut lists, postings_max) = (Vec::new(), keyspace.postings_max());
    lists.resize_with(bm25.map_or(0, |_| query.terms.len()), || None);
    let place = Place { is_required: true, is_negated: false, weight: 1.0, cost_max: usize::MAX };
    let mut retrieval = Retrieval { view, query, bm25, lists, postings_left: postings_max, survivors: None, allowance };
    if view.trees.row_count() * query.terms.len() >= ESTIMATED_POSTINGS_MIN {
        expect_steps(keyspace, || retrieval.steps_of(&query.filter, postings_max))?;
    }
    let candidates = retrieval.run(&query.filter, place)?;
    Ok(Retrieved {
        candidates,
        lists: retrieval.lists,
        bytes: (postings_max - retrieval.postings_left) * POSTING_BYTES,
    })
}

struct Retrieval<'a> {
    view: &'a View<'a>,
    query: &'a Query,
    bm25: Option<&'a Bm25>,
    lists: Vec<Option<PostingList>>,
    postings_left: usize,
    /// The documents that the required clauses have left so far, and a few more.
    survivors: Option<IdFilter>,
    allowance: &'a mut Allowance,
}

/// What the clauses around one mean for it.
#[derive(Clone, Copy)]
struct Place {
    /// Whether every match of the query must match it.
    is_required: bool,
    /// Whether it is within a negation, where it has no score.
    is_negated: bool,
    /// The factor of its scores.
    weight: f64,
    /// A term that costs more than reading so many postings is left to the rows.
    cost_max: usize,
}

/// One operand of an intersection.
struct Operand<'a> {
    cost: usize,
    weight: f64,
    clause: &'a Clause,
}

impl Retrieval<'_> {
    fn run(&mut self, clause: &Clause, place: Place) -> SearchResult<Candidates> {
        let undecided = |it: Verdict| Verdict { matches: it.matches.min(Matches::Maybe), ..it };
        let optional = Place { is_required: false, ..place };
        match clause {
            Clause::All => Ok(Candidates::all(Verdict::unscored(Matches::Yes))),
            Clause::Nothing => Ok(Candidates::all(Verdict::NO)),
            Clause::Keys => self.keys(),
            Clause::And(clauses) => self.intersect(clauses, place),
            Clause::Or(clauses) => self.unite(0..clauses.len(), &|this, at| this.run(&clauses[at], optional)),
            Clause::Not(inner) => mapped(self.run(inner, Place { is_negated: true, ..optional })?, Verdict::negated),
            Clause::Optional(_) if self.bm25.is_none() || place.is_negated => self.run(&Clause::All, place),
            Clause::Optional(inner) => mapped(self.run(inner, optional)?, |it| Verdict { matches: Matches::Yes, ..it }),
            Clause::Weighted(weight, inner) => self.run(inner, Place { weight: place.weight * weight, ..place }),
            Clause::Text { scope, term } => self.text(*term, scope, place),
            Clause::Phrase { scope, words, .. } => {
                let words = Vec::from_iter(words.iter().map(|word| Clause::Text { scope: scope.clone(), term: *word }));
                let candidates = self.intersect(&words, place)?;
                if words.len() == 1 { Ok(candidates) } else { mapped(candidates, undecided) }
            }
            Clause::Tags { terms, .. } => self.unite(terms.clone(), &|this, term| this.tag(term, place)),
            Clause::Numbers { .. } => self.numbers(clause, place.cost_max),
            Clause::Circle { .. } => mapped(self.numbers(clause, place.cost_max)?, undecided),
            Clause::Near { range, radius } if !place.is_negated => self.near(*range, *radius, place.cost_max),
            Clause::Missing { .. } | Clause::Near { .. } => Ok(Candidates::all(Verdict::unscored(Matches::Maybe))),
        }
    }

    /// About how many steps it takes to run the words of a clause, if their postings may cost so much.
    fn steps_of(&self, clause: &Clause, cost_max: usize) -> SearchResult<usize> {
        match clause {
            Clause::And(clauses) => {
                let operands = self.operands(clauses)?;
                let cost_max = cost_max.min(operands.first().map_or(0, |it| it.cost.saturating_mul(POSTINGS_PER_ROW)));
                let divisor = if narrows(&operands) { POSTINGS_PER_STEP } else { 1 };
                let steps = |(at, it): (usize, &Operand<'_>)| {
                    Ok(self.steps_of(it.clause, cost_max)? / if at == 0 { 1 } else { divisor })
                };
                operands.iter().enumerate().map(steps).sum()
            }
            Clause::Or(clauses) => clauses.iter().map(|it| self.steps_of(it, cost_max)).sum(),
            Clause::Optional(_) if self.bm25.is_none() => Ok(0),
            Clause::Not(inner) | Clause::Optional(inner) | Clause::Weighted(_, inner) => self.steps_of(inner, cost_max),
            // The cost of a pattern is only an upper bound, and a needless fork would double its time.
            Clause::Text { term, .. } if pattern_of(&self.query.terms[*term], &[]).is_some() => Ok(0),
            Clause::Text { .. } => Ok(Some(self.cost(clause)?).filter(|cost| *cost <= cost_max).unwrap_or(0)),
            _ => Ok(0),
        }
    }

    /// About how many postings must be read to list the matches of a clause, or the maximum if they cannot be listed.
    fn cost(&self, clause: &Clause) -> SearchResult<usize> {
        let of_term = |term: usize, fields| self.view.cost_of(&self.query.terms[term], fields);
        match clause {
            Clause::Nothing | Clause::Keys => Ok(0),
            Clause::And(clauses) => clauses.iter().try_fold(usize::MAX, |least, it| Ok(least.min(self.cost(it)?))),
            Clause::Or(clauses) => clauses.iter().try_fold(0, |sum, it| Ok(self.cost(it)?.saturating_add(sum))),
            Clause::Weighted(_, inner) => self.cost(inner),
            Clause::Text { scope, term } => of_term(*term, scope),
            Clause::Phrase { scope, words, .. } => {
                words.iter().try_fold(usize::MAX, |least, word| Ok(least.min(of_term(*word, scope)?)))
            }
            Clause::Tags { terms, .. } => terms.clone().map(|term| of_term(term, &[])).sum(),
            Clause::Numbers { .. } | Clause::Circle { .. } => Ok(count_in(self.number_span(clause).as_slice())),
            Clause::All | Clause::Not(_) | Clause::Optional(_) | Clause::Missing { .. } | Clause::Near { .. } => {
                Ok(usize::MAX)
            }
        }
    }

    /// The operands of an intersection and of those within it, the cheapest first.
    fn operands<'c>(&self, clauses: &'c [Clause]) -> SearchResult<Vec<Operand<'c>>> {
        let mut pending = Vec::from_iter(clauses.iter().rev().map(|clause| (1.0, clause)));
        let mut operands = Vec::with_capacity(clauses.len());
        while let Some((weight, clause)) = pending.pop() {
            match clause {
                Clause::And(inner) => pending.extend(inner.iter().rev().map(|clause| (weight, clause))),
                Clause::Weighted(factor, inner) => pending.push((weight * factor, inner)),
                _ => operands.push(Operand { cost: self.cost(clause)?, weight, clause }),
            }
        }
        operands.sort_by_key(|operand| operand.cost);
        Ok(operands)
    }

    fn intersect(&mut self, clauses: &[Clause], mut place: Place) -> SearchResult<Candidates> {
        let operands = self.operands(clauses)?;
        let keeps_survivors = place.is_required && narrows(&operands);
        let mut common = None::<Candidates>;
        for Operand { weight, clause, .. } in operands {
            match common.as_ref().and_then(Candidates::as_list) {
                Some([]) => break,
                Some(listed) => {
                    place.cost_max = place.cost_max.min(listed.len() * POSTINGS_PER_ROW);
                    if keeps_survivors && self.survivors.as_ref().is_none_or(|it| 2 * listed.len() <= it.count()) {
                        self.survivors = Some(IdFilter::of(listed));
                    }
                }
                None => {}
            }
            let next = self.run(clause, Place { weight: place.weight * weight, ..place })?;
            common = Some(match common {
                Some(common) => merged(common, next, Verdict::and)?,
                None => next,
            });
        }
        common.map_or_else(|| self.run(&Clause::All, place), Ok)
    }

    /// Merges in halves, so that many operands take time in proportion to the logarithm of their number.
    fn unite(
        &mut self,
        operands: Range<usize>,
        run: &dyn Fn(&mut Self, usize) -> SearchResult<Candidates>,
    ) -> SearchResult<Candidates> {
        assert!(!operands.is_empty(), "a union has operands");
        if operands.len() == 1 {
            return run(self, operands.start);
        }
        let middle = operands.start.midpoint(operands.end);
        merged(self.unite(operands.start..middle, run)?, self.unite(middle..operands.end, run)?, Verdict::or)
    }

    fn text(&mut self, term: usize, scope: &[usize], place: Place) -> SearchResult<Candidates> {
        let Place { cost_max, weight, .. } = place;
        let Some(bm25) = self.bm25.filter(|bm25| !place.is_negated && bm25.idf(term) > 0.0) else {
            let spans = self.spans(term, scope, cost_max)?;
            return self.with_fixed_score(spans.as_deref(), 0.0);
        };
        // A word that matches counts in all text fields.
        let fields = Vec::from_iter(bm25.fields().map(|(field, _)| field));
        let is_scoped = scope.len() < fields.len();
        let Some(spans) = self.spans(term, &fields, cost_max)? else {
            let spans = if is_scoped { self.spans(term, scope, cost_max)? } else { None };
            return self.with_fixed_score(spans.as_deref(), f64::INFINITY);
        };
        let list = self.read(&spans)?;
        charge(list.len() / POSTINGS_PER_STEP)?;
        let mut weights = vec![0.0; self.view.definition.fields.len()];
        bm25.fields().for_each(|(field, weight)| weights[field] = weight);
        let mut listed = Vec::with_capacity(list.len());
        for occurrences in list.by_document() {
            let Occurrence { doc_id, length, .. } = occurrences[0];
            let (mut matches, mut frequency, mut is_counted) = (Matches::No, 0.0, true);
            for it in occurrences {
                if !is_scoped || scope.binary_search(&it.field.into()).is_ok() {
                    matches = matches.max(self.view.proof_of(it));
                }
                match it.count() {
                    Some(count) => frequency += weights[usize::from(it.field)] * f64::from(count),
                    None => is_counted = false,
                }
            }
            let score_max = match matches {
                Matches::No => continue,
                Matches::Yes if is_counted => weight * bm25.score_max(term, frequency, length),
                _ => f64::INFINITY,
            };
            listed.push((doc_id, Verdict { matches, score_max }));
        }
        self.lists[term] = Some(list);
        Ok(Candidates::only(listed))
    }

    /// This may miss a document, so under a negation it would add a wrong one.
    fn near(&mut self, range: usize, radius: f32, cost_max: usize) -> SearchResult<Candidates> {
        let shortlist = Shortlist::of(self.view, &self.query.ranges[range], cost_max / POSTINGS_PER_ROW);
        let found = shortlist.map_or(Ok(None), |shortlist| shortlist.within(radius, self.allowance))?;
        Ok(found.unwrap_or(Candidates::all(Verdict::unscored(Matches::Maybe))))
    }

    fn keys(&mut self) -> SearchResult<Candidates> {
        let keys = self.query.keys.iter().flatten();
        let mut doc_ids = Vec::from_iter(keys.map(|key| self.view.store.doc_id_of_key(key)));
        charge(doc_ids.len() * LOOKUP_STEPS)?;
        self.allowance.add(doc_ids.len() * POSTING_BYTES)?;
        doc_ids.retain(|doc_id| self.view.trees.rows_in(only(*doc_id)).next().is_some());
        Ok(Candidates::unscored(doc_ids, Matches::Maybe))
    }

    fn tag(&mut self, term: usize, place: Place) -> SearchResult<Candidates> {
        let spans = self.spans(term, &[], place.cost_max)?;
        self.with_fixed_score(spans.as_deref(), self.bm25.map_or(0.0, |bm25| place.weight * bm25.idf(term)))
    }

    fn numbers(&mut self, clause: &Clause, cost_max: usize) -> SearchResult<Candidates> {
        let span = self.number_span(clause);
        // These postings must be sorted first, so a wide range is faster on the rows.
        let mut count_max = self.view.trees.row_count() / 3;
        if self.query.nearest.is_some() || !self.query.ranges.is_empty() {
            // A search must know if it has so few candidates that it has to be exact.
            count_max = count_max.max(GraphThresholds::DEFAULT.exact_max);
        }
        let count_max = count_max.min(cost_max).min(self.postings_left);
        self.with_fixed_score(Some(span.as_slice()).filter(|spans| count_in(spans) <= count_max), 0.0)
    }

    /// The postings of a range, or of the latitudes in a circle.
    fn number_span(&self, clause: &Clause) -> Option<Span> {
        let postings = self.view.trees.postings();
        match clause {
            Clause::Numbers { field, range } => postings.of_numbers(*field, *range.start(), *range.end()),
            Clause::Circle { field, latitude, radius_m, .. } => {
                let degree_m = GeoPoint::default().meridian_distance_m(GeoPoint { longitude: 0.0, latitude: 1.0 });
                // One more metre allows for rounding.
                let reach = (radius_m + 1.0) / degree_m;
                postings.of_numbers(*field, latitude - reach, latitude + reach)
            }
            _ => unreachable!("the clause is about numbers"),
        }
    }

    fn spans(&self, term: usize, fields: &[usize], cost_max: usize) -> SearchResult<Option<Vec<Span>>> {
        let term = &self.query.terms[term];
        if pattern_of(term, fields).is_some() && self.view.cost_of(term, fields)? > cost_max {
            return Ok(None);
        }
        self.view.spans_of(term, fields, cost_max.min(self.postings_left))
    }

    /// Without spans, all documents are left to their rows.
    fn with_fixed_score(&mut self, spans: Option<&[Span]>, score_max: f64) -> SearchResult<Candidates> {
        let Some(spans) = spans else { return Ok(Candidates::all(Verdict { matches: Matches::Maybe, score_max })) };
        let list = self.read(spans)?;
        let mut listed = Vec::with_capacity(list.len());
        listed.extend(
            list.by_document().map(|at| (at[0].doc_id, Verdict { matches: self.view.proof_of(&at[0]), score_max })),
        );
        Ok(Candidates::only(listed))
    }

    fn read(&mut self, spans: &[Span]) -> SearchResult<PostingList> {
        let count = count_in(spans);
        charge(reading_steps(spans))?;
        self.allowance.add(count * POSTING_BYTES)?;
        self.postings_left -= count;
        Ok(self.view.trees.postings().list(spans, self.survivors.as_ref()))
    }
}

/// Whether an intersection has several operands that list their matches. A single word has only one.
fn narrows(operands: &[Operand<'_>]) -> bool {
    operands.get(1).is_some_and(|second| second.cost < usize::MAX)
}

fn merged(one: Candidates, other: Candidates, join: impl Fn(Verdict, Verdict) -> Verdict) -> SearchResult<Candidates> {
    charge(1 + (one.listed_count() + other.listed_count()) / POSTINGS_PER_STEP)?;
    Ok(one.merge(other, join))
}

fn mapped(candidates: Candidates, change: impl Fn(Verdict) -> Verdict) -> SearchResult<Candidates> {
    charge(candidates.listed_count() / POSTINGS_PER_STEP)?;
    Ok(candidates.map(change))
}
