//! A shard's part of the first round of a ranked search: the totals of its documents, and each term's document frequency.

use std::collections::BTreeSet;

use super::charge;
use super::evaluate::{matching_tags, occurs};
use super::postings::{SPAN_STEPS, count_in, reading_steps};
use super::retrieval::POSTING_BYTES;
use super::row::Row;
use super::view::View;
use crate::protocol::search::query::{Clause, Query, Term};
use crate::protocol::search::{Allowance, SearchResult, Statistics};

/// Holds at most `postings_max` postings at a time. A term that cannot add to a score is not counted.
pub fn statistics(
    view: &View<'_>,
    query: &Query,
    postings_max: usize,
    allowance: &mut Allowance,
) -> SearchResult<Statistics> {
    let mut text_terms = BTreeSet::new();
    let mut tag_clauses = Vec::new();
    query.visit_scored(&query.filter, &mut |clause| match clause {
        Clause::Text { term, .. } => _ = text_terms.insert(*term),
        Clause::Phrase { words, .. } => text_terms.extend(words),
        Clause::Tags { field, terms } => tag_clauses.push((*field, terms.clone())),
        _ => {}
    });
    let counter =
        Counter { view, text_fields: view.definition.text_fields().map(|(field, _)| field).collect(), postings_max };
    let mut totals = view.current_totals()?;
    let mut frequencies = vec![0; query.terms.len()];
    for term in tag_clauses.iter().flat_map(|(_, terms)| terms.clone()).chain(text_terms.iter().copied()) {
        frequencies[term] = counter.count_current(&query.terms[term], allowance)?;
    }
    let mut found = Vec::new();
    view.visit_stale(query.has_classic_scores || !text_terms.is_empty(), allowance, &mut |_, row, _| {
        charge(text_terms.len() + tag_clauses.len())?;
        totals.add(row, view.definition);
        for term in &text_terms {
            frequencies[*term] += u64::from(counter.is_in(&query.terms[*term], row));
        }
        for (field, terms) in &tag_clauses {
            matching_tags(&query.terms[terms.clone()], row, *field, &mut found);
            found.iter().for_each(|at| frequencies[terms.start + at] += 1);
        }
        Ok(())
    })?;
    let frequencies = query.counted_terms().map(|term| frequencies[term]).collect();
    Ok(Statistics { documents: totals.documents, lengths: totals.lengths, frequencies })
}

struct Counter<'a> {
    view: &'a View<'a>,
    text_fields: Vec<usize>,
    postings_max: usize,
}

impl Counter<'_> {
    fn is_in(&self, term: &Term, row: Row<'_>) -> bool {
        let fields = match term {
            Term::Word(_) | Term::Pattern(_) => &self.text_fields[..],
            Term::Tag { field, .. } | Term::TagPattern { field, .. } => std::slice::from_ref(field),
        };
        fields.iter().any(|field| occurs(term, row, *field, self.view.definition))
    }

    /// How many of the index's current rows have a term.
    fn count_current(&self, term: &Term, allowance: &mut Allowance) -> SearchResult<u64> {
        let view = self.view;
        let postings = view.trees.postings();
        let is_exact = matches!(term, Term::Word(_) | Term::Tag { .. });
        let spans = view.spans_of(term, &self.text_fields, if is_exact { usize::MAX } else { self.postings_max })?;
        let lookup_steps = view.range_count() * SPAN_STEPS;
        let mut count = 0;
        let undecided = match spans.as_deref() {
            // A single span has one item for each document, so it need not be read.
            Some(spans @ [span]) if !span.is_cut && lookup_steps < count_in(spans) => {
                charge(lookup_steps)?;
                return Ok(postings.count_within(span, &view.current_ranges()) as u64);
            }
            Some(spans) if count_in(spans) <= self.postings_max => {
                charge(reading_steps(spans).min(count_in(spans) / 2))?;
                allowance.borrow(count_in(spans) * POSTING_BYTES)?;
                let mut is_current = view.current_filter();
                let mut undecided = Vec::new();
                for (doc_id, is_cut) in postings.doc_ids(spans).filter(|(doc_id, _)| is_current(*doc_id)) {
                    if is_cut || !view.is_unique(doc_id) {
                        undecided.push(doc_id);
                    } else {
                        count += 1;
                    }
                }
                Some(undecided)
            }
            _ => None,
        };
        view.visit_current(undecided.as_deref(), allowance, &mut |_, row, _| {
            count += u64::from(self.is_in(term, row));
            charge(1)
        })?;
        Ok(count)
    }
}
