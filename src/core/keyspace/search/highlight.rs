//! Finds the words by which a hit has matched in the values that it returns, and applies the [`Markup`].
//!
//! The index has no byte offsets, so the values are tokenized again.

use std::collections::BTreeSet;

use super::charge;
use super::doc_id::slot_of;
use super::evaluate::Evaluator;
use super::extract::Extractor;
use super::load::Match;
use super::results::Search;
use crate::protocol::search::{Allowance, Cell, MarkedWord, Markup, ResultRow, SearchResult, Source, text};

impl Search<'_> {
    /// The new values stay in the allowance.
    pub fn mark_up(
        &self,
        markup: &Markup,
        found: &Match<'_>,
        result: &mut ResultRow<'_>,
        allowance: &mut Allowance,
    ) -> SearchResult {
        let definition = self.view.definition;
        let mut extractor = Extractor::new(definition, true)?;
        let now_ms = self.keyspace.search_time_ms(slot_of(found.document.doc_id));
        let row = match found.row {
            Some(row) => row,
            None => extractor.extract(self.keyspace.document(found.document)?, now_ms, allowance)?,
        };
        let mut evaluator = Evaluator::new(self.query, definition, None, &[]);
        let mut terms = BTreeSet::new();
        evaluator.add_matched_terms(&self.query.filter, row, &mut terms);

        let projection = &self.plan.projection;
        let field_named = |name: &[u8]| definition.number_of(name).filter(|it| definition.fields[*it].path == name);
        let columns = projection.sources.iter().zip(&mut result.cells).filter_map(|(source, cell)| match source {
            Source::Field(field) => Some((Some(*field), cell)),
            Source::Path(name) => Some((field_named(name), cell)),
            _ => None,
        });
        let values = columns.chain(result.rest.iter_mut().map(|(name, cell)| (field_named(name), cell)));
        for (field, cell) in values.filter(|(field, _)| markup.covers(*field, !projection.has_rest)) {
            let Cell::Text(value) = cell else { continue };
            let mut marked = Vec::new();
            if let Some(field) = field.filter(|field| definition.text_fields().any(|(it, _)| it == *field)) {
                charge(value.len() / 2)?;
                let words =
                    text::words(value).map(|(at, it)| (at..at + it.len(), text::term(&text::unescape(it), false)));
                let indexed = words.filter(|(_, word)| !word.is_empty() && !definition.is_stop_word(word));
                for (position, (bytes, word)) in indexed.enumerate() {
                    charge(1)?;
                    if let Some(term) = evaluator.terms_of(&word, field, &terms).next() {
                        allowance.add(4 * size_of::<MarkedWord>())?;
                        marked.push(MarkedWord { bytes, position, term });
                    }
                }
            }
            *value = markup.apply(field, value, &marked, allowance)?.into();
        }
        Ok(())
    }
}
