//! `HIGHLIGHT` and `SUMMARIZE`: their options, and what they make of a text whose matching words are known.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

use super::arguments::Arguments;
use super::errors::{self, SearchResult};
use super::{Allowance, Definition};

/// Marked words that are at most so many words apart are in one fragment.
const GAP_MAX: usize = 8;
/// The length of a context is given in words, but measured in bytes.
const BYTES_PER_WORD: usize = 6;

/// A word of a text that the query has matched.
#[derive(Debug)]
pub struct MarkedWord {
    pub bytes: Range<usize>,
    /// The number of words before it, without stop words.
    pub position: usize,
    /// Which of the query's terms it is.
    pub term: usize,
}

#[derive(Debug)]
struct Highlight {
    fields: BTreeSet<usize>,
    tags: [Vec<u8>; 2],
}

#[derive(Debug)]
struct Summary {
    fields: BTreeSet<usize>,
    fragments: usize,
    context_words: usize,
    separator: Vec<u8>,
}

#[derive(Debug, Default)]
pub struct Markup {
    highlight: Option<Highlight>,
    summary: Option<Summary>,
}

fn take_fields(arguments: &mut Arguments<'_>, option: &str, definition: &Definition) -> SearchResult<BTreeSet<usize>> {
    if definition.is_json || definition.forbids_markup {
        return Err(errors::bad_argument(option, "an index of hashes without NOHL"));
    }
    let names = if arguments.accept("FIELDS") { arguments.list("FIELDS")?.0 } else { &[] };
    names.iter().map(|name| definition.number_of(name).ok_or_else(|| errors::unknown_property(name))).collect()
}

impl Markup {
    pub(super) fn take_highlight(&mut self, arguments: &mut Arguments<'_>, definition: &Definition) -> SearchResult {
        let fields = take_fields(arguments, "HIGHLIGHT", definition)?;
        let mut tags: [&[u8]; 2] = [b"<b>", b"</b>"];
        if arguments.accept("TAGS") {
            tags = [arguments.value("TAGS")?, arguments.value("TAGS")?];
        }
        let earlier = self.highlight.replace(Highlight { fields, tags: tags.map(Vec::from) });
        earlier.map_or(Ok(()), |_| Err(errors::bad_argument("HIGHLIGHT", "it only once")))
    }

    pub(super) fn take_summary(&mut self, arguments: &mut Arguments<'_>, definition: &Definition) -> SearchResult {
        let fields = take_fields(arguments, "SUMMARIZE", definition)?;
        let mut summary = Summary { fields, fragments: 3, context_words: 20, separator: "... ".into() };
        while let Some(option) = ["FRAGS", "LEN", "SEPARATOR"].into_iter().find(|it| arguments.accept(it)) {
            match option {
                "FRAGS" => summary.fragments = arguments.count(option)?,
                "LEN" => summary.context_words = arguments.count(option)?,
                _ => summary.separator = arguments.value(option)?.into(),
            }
        }
        errors::check_limit(summary.fragments.max(summary.context_words), u16::MAX.into(), "for FRAGS and LEN")?;
        self.summary.replace(summary).map_or(Ok(()), |_| Err(errors::bad_argument("SUMMARIZE", "it only once")))
    }

    pub const fn is_empty(&self) -> bool {
        self.highlight.is_none() && self.summary.is_none()
    }

    /// Whether a value is changed, given its field in the index. As in Redis, an option without `FIELDS` applies to the
    /// values that `RETURN` or the other option names, or else to all.
    pub fn covers(&self, field: Option<usize>, is_named: bool) -> bool {
        let mut lists = self.highlight.iter().map(|it| &it.fields).chain(self.summary.iter().map(|it| &it.fields));
        lists.clone().all(BTreeSet::is_empty)
            || lists.any(|list| is_named && list.is_empty() || field.is_some_and(|field| list.contains(&field)))
    }

    pub fn apply(
        &self,
        field: Option<usize>,
        text: &[u8],
        marked: &[MarkedWord],
        allowance: &mut Allowance,
    ) -> SearchResult<Vec<u8>> {
        let has_field = |list: &BTreeSet<usize>| list.is_empty() || field.is_some_and(|field| list.contains(&field));
        let highlight = self.highlight.as_ref().filter(|it| has_field(&it.fields));
        let summary = self.summary.as_ref().filter(|it| has_field(&it.fields));
        let [open, close] = highlight.map(|it| it.tags.each_ref().map(Vec::as_slice)).unwrap_or_default();
        let separator = summary.map_or(&[][..], |it| &it.separator);
        // The contexts of two fragments may overlap.
        let bytes_max = 2 * text.len() + marked.len() * (open.len() + close.len() + separator.len() + 1);
        allowance.add(2 * bytes_max)?;
        allowance.spend(bytes_max / 16)?;
        let pieces = match summary {
            Some(summary) if marked.is_empty() => return Ok(summary.beginning(text)),
            Some(summary) => summary.pieces(text, marked),
            None => vec![(0..text.len(), marked)],
        };
        let copy = if summary.is_some() { put_squeezed } else { Vec::extend_from_slice };
        let mut out = Vec::new();
        for (mut rest, words) in pieces {
            for word in words {
                copy(&mut out, &text[rest.start..word.bytes.start]);
                [open, &text[word.bytes.clone()], close].iter().for_each(|part| out.extend_from_slice(part));
                rest.start = word.bytes.end;
            }
            copy(&mut out, &text[rest]);
            out.extend_from_slice(separator);
        }
        Ok(out)
    }
}

/// Replaces each run of white space with one space.
fn put_squeezed(out: &mut Vec<u8>, text: &[u8]) {
    let runs = text.chunk_by(|one, other| one.is_ascii_whitespace() && other.is_ascii_whitespace());
    out.extend(runs.map(|run| if run[0].is_ascii_whitespace() { b' ' } else { run[0] }));
}

/// Where a summary may be cut.
const fn is_break(byte: &u8) -> bool {
    matches!(byte, b' ' | b'\t') || byte.is_ascii_punctuation() && !matches!(byte, b'_' | b'\\')
}

/// The length of what may be part of a word, and of the breaks after it.
fn cut_length<'a>(bytes: impl ExactSizeIterator<Item = &'a u8>) -> usize {
    bytes.len() - bytes.skip_while(|byte| !is_break(byte)).skip_while(|byte| is_break(byte)).count()
}

impl Summary {
    fn beginning(&self, text: &[u8]) -> Vec<u8> {
        let bytes_max = BYTES_PER_WORD * (self.fragments * self.context_words + 1);
        let is_within_letter = |at: &usize| text[*at] >> 6 == 0b10;
        let end = (bytes_max..text.len()).find(|at| !is_within_letter(at)).unwrap_or(text.len());
        let mut head = Vec::new();
        put_squeezed(&mut head, &text[..end]);
        head.truncate(head.iter().rposition(is_break).map_or(head.len(), |at| at + 1));
        head.pop_if(|last| *last == b' ');
        head
    }

    /// The fragments with the most distinct terms, in the order of the text, each with its context.
    fn pieces<'a>(&self, text: &[u8], marked: &'a [MarkedWord]) -> Vec<(Range<usize>, &'a [MarkedWord])> {
        let mut best = Vec::from_iter(marked.chunk_by(|one, next| next.position - one.position <= GAP_MAX));
        best.sort_by_cached_key(|words| Reverse(BTreeSet::from_iter(words.iter().map(|word| word.term)).len()));
        best.truncate(self.fragments);
        best.sort_unstable_by_key(|words| words[0].position);
        let mut previous_end = 0;
        let with_context = |(number, words): (usize, &&'a [MarkedWord])| {
            let last = &words[words.len() - 1];
            let core = words[0].bytes.start..last.bytes.end;
            let earliest = std::mem::replace(&mut previous_end, core.end);
            let unmarked = last.position - words[0].position + 1 - words.len();
            if self.context_words <= unmarked {
                return (core, *words);
            }
            let reach = (self.context_words - unmarked) / 2 * BYTES_PER_WORD;
            let start = core.start.saturating_sub(reach).max(earliest);
            let end =
                (core.end + reach).min(best.get(number + 1).map_or(text.len() - 1, |next| next[0].bytes.start)) + 1;
            // One byte after the last marked word always stays.
            let after = text.get(core.end + 1..end).unwrap_or_default();
            (start + cut_length(text[start..core.start].iter())..end - cut_length(after.iter().rev()), *words)
        };
        best.iter().enumerate().map(with_context).collect()
    }
}
