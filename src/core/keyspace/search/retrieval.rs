//! Runs a query on the postings, one term at a time, and yields its [`Candidates`].
//!
//! A clause is left to the rows if postings cannot decide it, if other clauses have left only a few candidates, or if its postings would
//! take too much memory.
//!
//! The cheapest clause runs first. Postings cannot decide cut values, shared document IDs, phrases, radii or
//! `ismissing`. Each candidate also gets an upper bound on its score, and a certain match whose bound is below the top
//! N is counted without reading its row.

use std::ops::Range;

use super::bm25::Bm25;
use super::candidates::{Candidates, Matches, Verdict};
use super::charge;
use super::dictionary::pattern_of;
use super::doc_id::{DocId, only};
use super::postings::{Occurrence, PostingList, Span, count_in};
use super::vectors::{GraphThresholds, Shortlist};
use super::view::{LOOKUP_STEPS, View};
use crate::keyspace::commands::geo::GeoPoint;
use crate::protocol::search::query::{Clause, Query};
use crate::protocol::search::{Allowance, FieldType, SearchResult};

/// What a posting takes in its list, and in the input and the output of a merge.
pub const POSTING_BYTES: usize = size_of::<Occurrence>() + 2 * size_of::<(DocId, Verdict)>();
/// About how many postings can be read in the time that one row takes.
const POSTINGS_PER_ROW: usize = 32;

pub struct Retrieved {
    pub candidates: Candidates,
    /// For each term, its postings in all text fields, if they were read for its score.
    pub lists: Vec<Option<PostingList>>,
    /// What both count in the allowance.
    pub bytes: usize,
}

/// Reads at most `postings_max` postings.
pub fn retrieve(
    view: &View<'_>,
    query: &Query,
    bm25: Option<&Bm25>,
    postings_max: usize,
    allowance: &mut Allowance,
) -> SearchResult<Retrieved> {
    let mut lists = Vec::new();
    lists.resize_with(bm25.map_or(0, |_| query.terms.len()), || None);
    let mut retrieval =
        Retrieval { view, query, bm25, lists, postings_left: postings_max, is_negated: false, allowance };
    let candidates = retrieval.run(&query.filter, usize::MAX)?;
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
    is_negated: bool,
    allowance: &'a mut Allowance,
}

impl Retrieval<'_> {
    /// A term that costs more than reading `cost_max` postings is left to the rows.
    fn run(&mut self, clause: &Clause, cost_max: usize) -> SearchResult<Candidates> {
        let undecided = |it: Verdict| Verdict { matches: it.matches.min(Matches::Maybe), ..it };
        match clause {
            Clause::All => Ok(Candidates::all(Verdict::unscored(Matches::Yes))),
            Clause::Nothing => Ok(Candidates::all(Verdict::NO)),
            Clause::Keys => self.keys(),
            Clause::And(clauses) => self.intersect(clauses, cost_max),
            Clause::Or(clauses) => self.unite(0..clauses.len(), &|this, at| this.run(&clauses[at], cost_max)),
            Clause::Not(inner) => {
                let bm25 = self.bm25.take();
                let was_negated = std::mem::replace(&mut self.is_negated, true);
                let inner = self.run(inner, cost_max);
                self.is_negated = was_negated;
                self.bm25 = bm25;
                mapped(inner?, Verdict::negated)
            }
            Clause::Optional(_) if self.bm25.is_none() => self.run(&Clause::All, cost_max),
            Clause::Optional(inner) => mapped(self.run(inner, cost_max)?, |it| Verdict { matches: Matches::Yes, ..it }),
            Clause::Weighted(weight, inner) => {
                mapped(self.run(inner, cost_max)?, |it| Verdict { score_max: it.score_max * weight, ..it })
            }
            Clause::Text { scope, term } => self.text(*term, scope, cost_max),
            Clause::Phrase { scope, words, .. } => {
                let words = Vec::from_iter(words.iter().map(|word| Clause::Text { scope: scope.clone(), term: *word }));
                let candidates = self.intersect(&words, cost_max)?;
                if words.len() == 1 { Ok(candidates) } else { mapped(candidates, undecided) }
            }
            Clause::Tags { terms, .. } => self.unite(terms.clone(), &|this, term| this.tag(term, cost_max)),
            Clause::Numbers { .. } => self.numbers(clause, cost_max),
            Clause::Circle { .. } => mapped(self.numbers(clause, cost_max)?, undecided),
            Clause::Near { range, radius } if !self.is_negated => self.near(*range, *radius, cost_max),
            Clause::Missing { .. } | Clause::Near { .. } => Ok(Candidates::all(Verdict::unscored(Matches::Maybe))),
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

    fn intersect(&mut self, clauses: &[Clause], mut cost_max: usize) -> SearchResult<Candidates> {
        let mut by_cost = clauses.iter().map(|it| Ok((self.cost(it)?, it))).collect::<SearchResult<Vec<_>>>()?;
        by_cost.sort_by_key(|(cost, _)| *cost);
        let mut clauses = by_cost.into_iter().map(|(_, clause)| clause);
        let mut common = self.run(clauses.next().unwrap_or(&Clause::All), cost_max)?;
        for clause in clauses {
            match common.as_list() {
                Some([]) => break,
                Some(listed) => cost_max = cost_max.min(listed.len() * POSTINGS_PER_ROW),
                None => {}
            }
            common = merged(common, self.run(clause, cost_max)?, Verdict::and)?;
        }
        Ok(common)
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

    fn text(&mut self, term: usize, scope: &[usize], cost_max: usize) -> SearchResult<Candidates> {
        let Some(bm25) = self.bm25.filter(|bm25| bm25.idf(term) > 0.0) else {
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
        let weighted = |it: &Occurrence| match self.view.definition.fields[usize::from(it.field)].kind {
            FieldType::Text { weight } => Some(weight * f64::from(it.count()?)),
            _ => unreachable!("words are in text fields"),
        };
        let mut listed = Vec::with_capacity(count_in(&spans));
        for occurrences in list.by_document() {
            let Occurrence { doc_id, length, .. } = occurrences[0];
            let in_scope = occurrences.iter().filter(|it| !is_scoped || scope.binary_search(&it.field.into()).is_ok());
            let Some(matches) = in_scope.map(|it| self.view.proof_of(it)).max() else { continue };
            let score_max = match occurrences.iter().map(weighted).sum() {
                Some(frequency) if matches == Matches::Yes => bm25.score(term, frequency, length.lower_bound()),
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

    fn tag(&mut self, term: usize, cost_max: usize) -> SearchResult<Candidates> {
        let spans = self.spans(term, &[], cost_max)?;
        self.with_fixed_score(spans.as_deref(), self.bm25.map_or(0.0, |bm25| bm25.idf(term)))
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
        let mut listed = Vec::with_capacity(count_in(spans));
        listed.extend(
            list.by_document().map(|at| (at[0].doc_id, Verdict { matches: self.view.proof_of(&at[0]), score_max })),
        );
        Ok(Candidates::only(listed))
    }

    fn read(&mut self, spans: &[Span]) -> SearchResult<PostingList> {
        let count = count_in(spans);
        charge(count)?;
        self.allowance.add(count * POSTING_BYTES)?;
        self.postings_left -= count;
        Ok(self.view.trees.postings().list(spans))
    }
}

/// The candidates that are merged or changed in one step.
const CANDIDATES_PER_STEP: usize = 4;

fn merged(one: Candidates, other: Candidates, join: impl Fn(Verdict, Verdict) -> Verdict) -> SearchResult<Candidates> {
    charge(1 + (one.listed_count() + other.listed_count()) / CANDIDATES_PER_STEP)?;
    Ok(one.merge(other, join))
}

fn mapped(candidates: Candidates, change: impl Fn(Verdict) -> Verdict) -> SearchResult<Candidates> {
    charge(candidates.listed_count() / CANDIDATES_PER_STEP)?;
    Ok(candidates.map(change))
}
