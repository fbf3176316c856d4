//! Queries, in dialect 1 and in the syntax of dialects 2 to 4. `scanner` reads tokens, `parser` combines clauses, and
//! the other files parse one kind of clause each. Field names and parameters are resolved as they are read.

mod numbers;
mod parser;
mod restrictions;
pub(super) mod scanner;
mod scoring;
mod terms;
mod vectors;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use super::arguments::Arguments;
use super::text::Language;
use super::{Definition, QUERY_BYTES_MAX, Scorer, SearchResult, VectorOptions, errors};

/// The options of a request that affect how its query is read.
#[derive(Debug)]
pub(super) struct Syntax<'a> {
    pub is_second_dialect: bool,
    pub is_verbatim: bool,
    pub scorer: Scorer,
    pub restrictions: restrictions::Restrictions<'a>,
    pub language: Language,
    pub parameters: BTreeMap<&'a [u8], &'a [u8]>,
}

impl<'a> Syntax<'a> {
    pub fn new(language: Language) -> Self {
        Self {
            is_second_dialect: false,
            is_verbatim: false,
            scorer: Scorer::Bm25,
            restrictions: Default::default(),
            language,
            parameters: BTreeMap::new(),
        }
    }

    pub fn add_parameters(&mut self, mut list: Arguments<'a>) -> SearchResult {
        while let Some(name) = list.pop() {
            if self.parameters.insert(name, list.value("PARAMS")?).is_some() {
                return Err(errors::bad_argument("PARAMS", format_args!("`{}` only once", errors::shown(name))));
            }
        }
        Ok(())
    }

    pub fn parameter(&self, name: &[u8]) -> SearchResult<&'a [u8]> {
        self.parameters.get(name).copied().ok_or_else(|| format!("No such parameter `{}`", errors::shown(name)))
    }

    /// Checks the length of the options that its parameters came from.
    pub fn check_size(&self, options: &[&[u8]]) -> SearchResult {
        let bytes: usize = options.iter().map(|word| word.len() + 1).sum();
        let parameter_bytes: usize = self.parameters.values().map(|value| value.len()).sum();
        errors::check_limit(bytes - parameter_bytes, QUERY_BYTES_MAX, "bytes in the options of a request")
    }
}

#[derive(Debug, Default)]
pub struct Query {
    pub filter: Clause,
    /// Clauses refer to them by position. No word occurs twice.
    pub terms: Vec<Term>,
    /// The same for the centres of vector ranges.
    pub ranges: Vec<Probe>,
    pub nearest: Option<Nearest>,
    /// `INKEYS`.
    pub keys: Option<BTreeSet<Vec<u8>>>,
    /// Whether patterns and tags have scores, as words always do.
    scores_patterns: bool,
    pub scores_tags: bool,
    /// With a classic scorer, any query has scores, and they depend on the words of the documents.
    pub has_classic_scores: bool,
}

/// What counts as one word of BM25.
#[derive(Debug)]
pub enum Term {
    Word(Word),
    /// All words that match.
    Pattern(Pattern),
    Tag {
        field: usize,
        tag: Vec<u8>,
    },
    TagPattern {
        field: usize,
        pattern: Pattern,
    },
}

/// The positions of the text fields that a clause searches, in ascending order.
pub type Scope = Arc<[usize]>;

#[derive(Debug, Default)]
pub enum Clause {
    All,
    #[default]
    Nothing,
    And(Vec<Self>),
    Or(Vec<Self>),
    Not(Box<Self>),
    /// It matches everything, and only adds to the score.
    Optional(Box<Self>),
    Weighted(f64, Box<Self>),
    /// A word or a pattern.
    Text {
        scope: Scope,
        term: usize,
    },
    /// Without words, it matches an empty value.
    Phrase {
        scope: Scope,
        words: Vec<usize>,
        needle: Needle,
    },
    /// Its terms are its distinct tags in order, and then its patterns.
    Tags {
        field: usize,
        terms: Range<usize>,
    },
    Numbers {
        field: usize,
        range: RangeInclusive<f64>,
    },
    Circle {
        field: usize,
        longitude: f64,
        latitude: f64,
        radius_m: f64,
    },
    Missing {
        field: usize,
    },
    /// One of the keys of the query. The whole query requires it, so [`Query::admits`] decides it instead of a row.
    Keys,
    Near {
        range: usize,
        radius: f32,
    },
}

/// Terms as a row has them: each between two [delimiters](super::text::TERM_END).
#[derive(Clone, Debug)]
pub struct Needle(Vec<u8>);

impl Needle {
    fn of(terms: &[u8]) -> Self {
        let end = &[super::text::TERM_END][..];
        Self([end, terms, end].concat())
    }

    pub fn delimited(&self) -> &[u8] {
        &self.0
    }

    pub fn term(&self) -> &[u8] {
        &self.0[1..self.0.len() - 1]
    }
}

#[derive(Clone, Debug)]
pub struct Word {
    spelling: Needle,
    /// `None` if the word matches only itself.
    stem: Option<Needle>,
    /// Whether a search for the stem finds this spelling too.
    is_found_by_stem: bool,
    /// Restricts it to its stem in one list.
    only_form: Option<Form>,
}

/// Which of a text field's two lists a term is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Form {
    Spelling,
    Stem,
}

impl Word {
    /// The terms that count as this word in a field. No word of a document is found by two of them.
    pub fn forms(&self, field_has_stems: bool) -> impl Iterator<Item = (Form, &Needle)> {
        let stem = self.stem.as_ref().filter(|_| field_has_stems);
        let spelling = (stem.is_none() || !self.is_found_by_stem).then_some((Form::Spelling, &self.spelling));
        let of_stem = stem.into_iter().flat_map(|stem| [(Form::Spelling, stem), (Form::Stem, stem)]);
        let is_wanted = |(form, _): &(Form, _)| self.only_form.is_none_or(|only| only == *form);
        of_stem.filter(is_wanted).chain(spelling.filter(|_| self.only_form.is_none()))
    }
}

#[derive(Debug)]
pub enum Pattern {
    Prefix(Vec<u8>),
    Suffix(Vec<u8>),
    Infix(Vec<u8>),
    Wildcard(Vec<Wild>),
    Fuzzy { word: String, distance: usize },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wild {
    Any,
    One,
    Byte(u8),
}

/// A vector to which a field's vectors are compared.
#[derive(Debug)]
pub struct Probe {
    pub field: usize,
    pub options: VectorOptions,
    /// Little-endian `f32`.
    pub vector: Vec<u8>,
    /// What results call the distance.
    pub name: Option<Vec<u8>>,
}

/// `KNN`.
#[derive(Debug)]
pub struct Nearest {
    pub count: usize,
    pub probe: Probe,
}

impl Query {
    #[inline]
    pub fn admits(&self, key: &[u8]) -> bool {
        self.keys.as_ref().is_none_or(|keys| keys.contains(key))
    }

    pub(super) fn parse(text: &[u8], definition: &Definition, syntax: &Syntax<'_>) -> SearchResult<Self> {
        parser::Parser::new(text, definition, syntax)?.parse()
    }
}
