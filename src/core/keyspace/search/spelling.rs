//! Matches a term against an affix, a wildcard pattern or a fuzzy word.

use crate::keyspace::call::meter;
use crate::protocol::search::query::{Pattern, Wild};

/// As in Redis, a shorter affix matches nothing.
const AFFIX_BYTES_MIN: usize = 2;
/// How many comparisons of two letters make a step.
const LETTERS_PER_STEP: usize = 8;

pub fn matches(pattern: &Pattern, term: &[u8]) -> bool {
    match pattern {
        Pattern::Prefix(affix) | Pattern::Suffix(affix) | Pattern::Infix(affix)
            if affix.len() < AFFIX_BYTES_MIN || affix.len() > term.len() =>
        {
            false
        }
        Pattern::Prefix(prefix) => term.starts_with(prefix),
        Pattern::Suffix(suffix) => term.ends_with(suffix),
        Pattern::Infix(infix) => memchr::memmem::find(term, infix).is_some(),
        Pattern::Wildcard(pattern) => {
            meter::spend(pattern.len() * (term.len() + 1) / LETTERS_PER_STEP) && matches_wildcard(pattern, term)
        }
        Pattern::Fuzzy { word, distance } => {
            if term.is_empty() || term.len().abs_diff(word.len()) > distance * char::MAX_LEN_UTF8 {
                return false;
            }
            let term = String::from_utf8_lossy(term);
            term.chars().count().abs_diff(word.chars().count()) <= *distance
                && meter::spend(meter::ITEM_STEPS + word.len() * term.len() / LETTERS_PER_STEP)
                && strsim::osa_distance(word, &term) <= *distance
        }
    }
}

/// What all matches start with. Returns `None` if there can be none.
pub fn literal_prefix(pattern: &Pattern) -> Option<Vec<u8>> {
    let literal = |wild: &Wild| if let Wild::Byte(byte) = wild { Some(*byte) } else { None };
    match pattern {
        Pattern::Prefix(affix) | Pattern::Suffix(affix) | Pattern::Infix(affix) if affix.len() < AFFIX_BYTES_MIN => {
            None
        }
        Pattern::Prefix(prefix) => Some(prefix.clone()),
        Pattern::Wildcard(pattern) => Some(pattern.iter().map_while(literal).collect()),
        Pattern::Suffix(_) | Pattern::Infix(_) | Pattern::Fuzzy { .. } => Some(Vec::new()),
    }
}

/// Finds the prefixes that no match of a fuzzy word can have. Its states are the rows of the table of edit distances, in which a
/// transposition is one edit. The minimum of a row never falls.
pub struct LevenshteinAutomaton {
    letters: Vec<char>,
    distance: usize,
    /// The last three rows.
    rows: [Vec<usize>; 3],
}

impl LevenshteinAutomaton {
    /// Returns `None` unless the pattern is a fuzzy word. No term is longer than `term_bytes_max`.
    pub fn of(pattern: &Pattern, term_bytes_max: usize) -> Option<Self> {
        let Pattern::Fuzzy { word, distance } = pattern else { return None };
        let letters = Vec::from_iter(word.chars().take(term_bytes_max + distance));
        let rows = std::array::from_fn(|_| vec![0; letters.len() + 1]);
        Some(Self { letters, distance: *distance, rows })
    }

    /// The length in bytes of the shortest such prefix of a term.
    pub fn rejected_prefix(&mut self, term: &[u8]) -> Option<usize> {
        let [earlier, last, row] = &mut self.rows;
        last.iter_mut().enumerate().for_each(|(column, edits)| *edits = column);
        let mut previous = None;
        for (offset, letter) in term.utf8_chunks().next()?.valid().char_indices() {
            row[0] = last[0] + 1;
            for (at, wanted) in self.letters.iter().enumerate() {
                row[at + 1] = (last[at] + usize::from(*wanted != letter)).min(last[at + 1].min(row[at]) + 1);
                if at > 0 && previous == Some(*wanted) && self.letters[at - 1] == letter {
                    row[at + 1] = row[at + 1].min(earlier[at - 1] + 1);
                }
            }
            if row.iter().all(|edits| *edits > self.distance) || !meter::spend(row.len() / LETTERS_PER_STEP) {
                return Some(offset + letter.len_utf8());
            }
            previous = Some(letter);
            std::mem::swap(earlier, last);
            std::mem::swap(last, row);
        }
        None
    }
}

fn after_letter(text: &[u8]) -> &[u8] {
    let is_continuation = |byte: &&u8| **byte >> 6 == 0b10;
    &text[1 + text[1..].iter().take_while(is_continuation).count()..]
}

/// Unlike in a glob, `?` stands for a letter of any length.
fn matches_wildcard(mut pattern: &[Wild], mut text: &[u8]) -> bool {
    let mut after_star = None;
    while let [byte, later @ ..] = text {
        (pattern, text) = match (pattern, after_star) {
            ([Wild::Any, rest @ ..], _) => *after_star.insert((rest, text)),
            ([Wild::One, rest @ ..], _) => (rest, after_letter(text)),
            ([Wild::Byte(wanted), rest @ ..], _) if wanted == byte => (rest, later),
            (_, Some((rest, tried))) => *after_star.insert((rest, after_letter(tried))),
            (_, None) => return false,
        };
    }
    pattern.iter().all(|wild| *wild == Wild::Any)
}
