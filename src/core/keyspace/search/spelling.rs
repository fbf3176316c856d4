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
