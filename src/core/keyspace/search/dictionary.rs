//! Finds the postings of a query's term. A pattern is matched against the distinct terms of a field, not against its documents.

use super::charge;
use super::postings::{Span, VALUE_BYTES_MAX, count_in};
use super::spelling::{self, LevenshteinAutomaton};
use super::view::{LOOKUP_STEPS, View};
use crate::protocol::search::query::{Form, Pattern, Term};
use crate::protocol::search::{FieldFlag, SearchResult};

/// A walk skips through a tree of natural text about this many times faster than its postings can be read.
const WALK_SPEEDUP: usize = 64;

impl View<'_> {
    /// About how many postings can be read in the time that a term takes. `text_fields` does not affect a tag.
    pub fn cost_of(&self, term: &Term, text_fields: &[usize]) -> SearchResult<usize> {
        let Some((pattern, fields)) = pattern_of(term, text_fields) else {
            return Ok(self.spans_of(term, text_fields, usize::MAX)?.map_or(0, |spans| count_in(&spans)));
        };
        let count = count_in(&self.walked_spans(pattern, fields));
        Ok(if matches!(pattern, Pattern::Prefix(_)) { count } else { count / WALK_SPEEDUP })
    }

    /// One span for each field and each matching term. Returns `None` if they have more than `postings_max` items.
    pub fn spans_of(&self, term: &Term, text_fields: &[usize], postings_max: usize) -> SearchResult<Option<Vec<Span>>> {
        let postings = self.trees.postings();
        let mut spans = Vec::new();
        match term {
            Term::Word(word) => {
                for &field in text_fields {
                    let forms = word.forms(!self.definition.fields[field].has(FieldFlag::NoStem));
                    spans.extend(forms.filter_map(|(form, needle)| postings.of_term(field, needle.term(), form)));
                }
            }
            Term::Tag { field, tag } => spans.extend(postings.of_term(*field, tag, Form::Spelling)),
            Term::Pattern(pattern) => return self.expand(pattern, text_fields, postings_max),
            Term::TagPattern { field, pattern } => return self.expand(pattern, &[*field], postings_max),
        }
        Ok((count_in(&spans) <= postings_max).then_some(spans))
    }

    /// The part of each field's tree that can have matches.
    fn walked_spans(&self, pattern: &Pattern, fields: &[usize]) -> Vec<Span> {
        let Some(prefix) = spelling::literal_prefix(pattern) else { return Vec::new() };
        fields.iter().filter_map(|field| self.trees.postings().of_prefix(*field, &prefix)).collect()
    }

    fn expand(&self, pattern: &Pattern, fields: &[usize], postings_max: usize) -> SearchResult<Option<Vec<Span>>> {
        let mut automaton = LevenshteinAutomaton::of(pattern, VALUE_BYTES_MAX);
        let mut spans = Vec::new();
        let mut count = 0;
        for walked in self.walked_spans(pattern, fields) {
            let mut cursor = self.trees.postings().terms(&walked);
            while let Some((term, form)) = cursor.next_term() {
                charge(LOOKUP_STEPS)?;
                if let Some(bytes) = automaton.as_mut().and_then(|automaton| automaton.rejected_prefix(term)) {
                    cursor.skip_prefix(bytes);
                    continue;
                }
                let span = cursor.skip_term();
                if form == Form::Spelling && (span.is_cut || spelling::matches(pattern, cursor.term())) {
                    count += count_in(std::slice::from_ref(&span));
                    if count > postings_max {
                        return Ok(None);
                    }
                    spans.push(span);
                }
            }
        }
        Ok(Some(spans))
    }
}

/// A term's pattern, and the fields that it searches.
pub fn pattern_of<'a>(term: &'a Term, text_fields: &'a [usize]) -> Option<(&'a Pattern, &'a [usize])> {
    match term {
        Term::Pattern(pattern) => Some((pattern, text_fields)),
        Term::TagPattern { field, pattern } => Some((pattern, std::slice::from_ref(field))),
        Term::Word(_) | Term::Tag { .. } => None,
    }
}
