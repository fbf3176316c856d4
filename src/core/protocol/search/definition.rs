//! What `FT.CREATE` says about an index, apart from its name.
//!
//! The canonical form is a RESP array of those arguments, in a fixed order and with defaults spelled out. It is stored,
//! and it identifies the index, so every later release must be able to parse it. From feature level 7, it starts with
//! `LEVEL` and the level at which the index was created.

use std::collections::{BTreeMap, BTreeSet};

use super::arguments::{Arguments, keyword};
use super::errors::{self, SearchResult};
use super::text::{self, Language};
use super::{Metric, VectorOptions};
use crate::protocol::resp::request::{Args, parse_array, write_array};
use crate::topology::Level;
use crate::topology::history::{APPROXIMATE_INDEXES_FROM, SEARCH_EXTENSIONS_FROM, SEARCH_FROM};

const PREFIXES_MAX: usize = 16;
const FIELDS_MAX: usize = 1024;
const DEFINITION_BYTES_MAX: usize = 64 << 10;
const TYPES: [&str; 5] = ["TAG", "NUMERIC", "TEXT", "GEO", "VECTOR"];

#[derive(Clone, Debug, PartialEq)]
pub struct Definition {
    /// The feature level at its creation, whose guarantees it keeps.
    pub level: Level,
    pub is_json: bool,
    /// `NOHL`.
    pub forbids_markup: bool,
    /// Never empty. The empty prefix stands for all keys.
    pub prefixes: Vec<Vec<u8>>,
    pub language: Language,
    /// `None` for the default ones.
    pub(super) stop_words: Option<BTreeSet<Vec<u8>>>,
    pub fields: Vec<Field>,
    numbers: BTreeMap<Vec<u8>, usize>,
    canonical: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Field {
    /// The name of a hash field, or a JSON path.
    pub path: Vec<u8>,
    /// What queries call it.
    pub name: Vec<u8>,
    pub kind: FieldType,
    flags: u8,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum FieldType {
    Tag { separator: Option<u8> },
    Numeric,
    Text { weight: f64 },
    Geo,
    Vector(VectorOptions),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldFlag {
    CaseSensitive,
    Sortable,
    Unnormalized,
    NoStem,
    NoIndex,
    SuffixTrie,
    IndexEmpty,
    IndexMissing,
}

/// In the order of `FT.INFO`.
const FLAGS: [(&str, FieldFlag); 8] = [
    ("CASESENSITIVE", FieldFlag::CaseSensitive),
    ("SORTABLE", FieldFlag::Sortable),
    ("UNF", FieldFlag::Unnormalized),
    ("NOSTEM", FieldFlag::NoStem),
    ("NOINDEX", FieldFlag::NoIndex),
    ("WITHSUFFIXTRIE", FieldFlag::SuffixTrie),
    ("INDEXEMPTY", FieldFlag::IndexEmpty),
    ("INDEXMISSING", FieldFlag::IndexMissing),
];

impl Definition {
    /// Like [`Self::parse_at`], at the first feature level with search.
    pub fn parse(words: &[&[u8]]) -> SearchResult<Self> {
        Self::parse_at(words, SEARCH_FROM)
    }

    /// Reads the arguments that follow the index's name.
    pub fn parse_at(words: &[&[u8]], level: Level) -> SearchResult<Self> {
        check_size(words)?;
        Self::read(Arguments(words), level.max(SEARCH_FROM))?.with_dotted_paths(0).sealed()
    }

    pub fn decode(canonical: &[u8]) -> SearchResult<Self> {
        let mut spans = Vec::new();
        parse_array(canonical, &mut spans).map_err(|_| errors::MALFORMED)?;
        let words = Vec::from_iter(Args::new(canonical, &spans).from(0));
        let mut arguments = Arguments(&words);
        let level = if arguments.accept("LEVEL") { Level(arguments.count("LEVEL")? as u8) } else { SEARCH_FROM };
        Ok(Self { canonical: canonical.to_vec(), ..Self::read(arguments, level)? })
    }

    /// The definition after `FT.ALTER`, given the arguments that follow the index's name.
    pub fn altered(&self, words: &[&[u8]]) -> SearchResult<Self> {
        check_size(words)?;
        let mut arguments = Arguments(words);
        for expected in ["SCHEMA", "ADD"] {
            if !arguments.accept(expected) {
                return Err(errors::unsupported(arguments.value("FT.ALTER")?));
            }
        }
        let mut altered = self.clone();
        altered.add_fields(arguments)?;
        altered.with_dotted_paths(self.fields.len()).sealed()
    }

    /// Redis reads `$city` in a schema as `$.city`, whereas the JSON commands take it for a name. Stored fields keep their meaning.
    fn with_dotted_paths(mut self, first_new: usize) -> Self {
        for field in &mut self.fields[first_new..] {
            if self.is_json && matches!(field.path[..], [b'$', next, ..] if !b".[".contains(&next)) {
                field.path.insert(1, b'.');
            }
        }
        self
    }

    fn read(mut arguments: Arguments<'_>, level: Level) -> SearchResult<Self> {
        let mut definition = Self {
            level,
            is_json: false,
            forbids_markup: false,
            prefixes: Vec::new(),
            language: Language::DEFAULT,
            stop_words: None,
            fields: Vec::new(),
            numbers: BTreeMap::new(),
            canonical: Vec::new(),
        };
        while !arguments.accept("SCHEMA") {
            let word = arguments.pop().ok_or_else(|| errors::bad_argument("FT.CREATE", "SCHEMA"))?;
            match &keyword(word)[..] {
                b"ON" => definition.is_json = arguments.choice("ON", &[("HASH", false), ("JSON", true)])?,
                b"PREFIX" => definition.prefixes = arguments.list("PREFIX")?.0.iter().map(|it| it.to_vec()).collect(),
                b"LANGUAGE" => definition.language = Language::parse(&mut arguments)?,
                b"STOPWORDS" => {
                    let listed = arguments.list("STOPWORDS")?.0;
                    definition.stop_words = Some(listed.iter().map(|word| text::term(word, false)).collect());
                }
                b"SCORE" => {
                    let score = arguments.amount("SCORE")?;
                    if score != 1.0 {
                        return Err(errors::unsupported(word));
                    }
                }
                b"NOHL" => definition.forbids_markup = level >= SEARCH_EXTENSIONS_FROM,
                b"MAXTEXTFIELDS" => {}
                _ => return Err(errors::unsupported(word)),
            }
        }
        errors::check_limit(definition.prefixes.len(), PREFIXES_MAX, "prefixes in an index")?;
        if definition.prefixes.is_empty() {
            definition.prefixes.push(Vec::new());
        }
        definition.add_fields(arguments)?;
        Ok(definition)
    }

    fn add_fields(&mut self, mut arguments: Arguments<'_>) -> SearchResult {
        loop {
            let field = Field::parse(&mut arguments, self.is_json)?;
            if self.numbers.insert(field.name.clone(), self.fields.len()).is_some() {
                return Err(format!("Duplicate field in schema - {}", errors::shown(&field.name)));
            }
            self.fields.push(field);
            errors::check_limit(self.fields.len(), FIELDS_MAX, "fields in an index")?;
            if arguments.0.is_empty() {
                return Ok(());
            }
        }
    }

    fn sealed(mut self) -> SearchResult<Self> {
        let mut words = self.arguments();
        check_size(&words)?;
        if self.level >= APPROXIMATE_INDEXES_FROM {
            words.splice(..0, ["LEVEL".into(), self.level.0.to_string().into()]);
        }
        self.canonical.clear();
        write_array(&mut self.canonical, words.iter().map(Vec::as_slice));
        if Self::decode(&self.canonical).is_ok_and(|decoded| decoded == self) {
            Ok(self)
        } else {
            Err(errors::bad_argument("SCHEMA", "field names that cannot be taken for options"))
        }
    }

    /// The arguments of `FT.CREATE` that follow the name, in an order that Redis accepts too.
    pub fn arguments(&self) -> Vec<Vec<u8>> {
        let mut words = Vec::new();
        push_words(&mut words, &format!("ON {} PREFIX {}", self.key_type(), self.prefixes.len()));
        words.extend(self.prefixes.iter().cloned());
        push_words(&mut words, &format!("LANGUAGE {}", self.language.name()));
        words.extend(self.forbids_markup.then(|| "NOHL".into()));
        if let Some(stop_words) = &self.stop_words {
            push_words(&mut words, &format!("STOPWORDS {}", stop_words.len()));
            words.extend(stop_words.iter().map(|word| text::spelling(word)));
        }
        push_words(&mut words, "SCHEMA");
        self.fields.iter().for_each(|field| field.push_arguments(&mut words));
        words
    }

    pub fn canonical(&self) -> &[u8] {
        &self.canonical
    }

    pub(super) const fn key_type(&self) -> &'static str {
        if self.is_json { "JSON" } else { "HASH" }
    }

    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// The position of the field with this name.
    pub fn number_of(&self, name: &[u8]) -> Option<usize> {
        self.numbers.get(name).copied()
    }

    pub fn is_stop_word(&self, word: &[u8]) -> bool {
        self.stop_words.as_ref().map_or_else(|| text::is_default_stop_word(word), |words| words.contains(word))
    }

    /// The positions and options of the vector fields whose `KNN` searches are approximate.
    pub fn graph_fields(&self) -> impl Iterator<Item = (usize, VectorOptions)> {
        self.fields.iter().enumerate().filter_map(|(number, field)| {
            let FieldType::Vector(options) = field.kind else { return None };
            let was_approximate = options.metric != Metric::InnerProduct && options.dimensions >= 256;
            let has_graph = options.is_approximate && (was_approximate || self.level >= APPROXIMATE_INDEXES_FROM);
            has_graph.then_some((number, options))
        })
    }

    /// The positions and weights of the text fields that can be searched.
    pub fn text_fields(&self) -> impl Iterator<Item = (usize, f64)> {
        self.fields.iter().enumerate().filter_map(|(number, field)| match field.kind {
            FieldType::Text { weight } if !field.has(FieldFlag::NoIndex) => Some((number, weight)),
            _ => None,
        })
    }
}

fn check_size(words: &[impl AsRef<[u8]>]) -> SearchResult {
    errors::check_limit(
        words.iter().map(|word| word.as_ref().len().max(1)).sum(),
        DEFINITION_BYTES_MAX,
        "bytes in a definition",
    )
}

fn push_words(words: &mut Vec<Vec<u8>>, text: &str) {
    words.extend(text.split(' ').map(Vec::from));
}

impl Field {
    fn parse(arguments: &mut Arguments<'_>, is_json: bool) -> SearchResult<Self> {
        let path = arguments.value("SCHEMA")?;
        let name = arguments.alias()?.unwrap_or(path);
        let word = arguments
            .pop()
            .ok_or_else(|| errors::bad_argument("SCHEMA", format_args!("a type after `{}`", errors::shown(name))))?;
        let kind = match &keyword(word)[..] {
            b"TAG" => FieldType::Tag { separator: (!is_json).then_some(b',') },
            b"NUMERIC" => FieldType::Numeric,
            b"TEXT" => FieldType::Text { weight: 1.0 },
            b"GEO" => FieldType::Geo,
            b"VECTOR" => FieldType::Vector(VectorOptions::parse(arguments)?),
            _ if path.eq_ignore_ascii_case(b"PHONETIC") => return Err(errors::unsupported(path)),
            _ => return Err(errors::unsupported(word)),
        };
        let mut field = Self { path: path.to_vec(), name: name.to_vec(), kind, flags: 0 };
        while field.take_option(arguments)? {}
        if field.has(FieldFlag::Sortable)
            && (is_json || kind == FieldType::Numeric || field.has(FieldFlag::CaseSensitive))
        {
            field.set(FieldFlag::Unnormalized);
        }
        Ok(field)
    }

    /// Returns `false` at the start of the next field, which may be named like an option.
    fn take_option(&mut self, arguments: &mut Arguments<'_>) -> SearchResult<bool> {
        let is_type = |position| TYPES.iter().any(|name| arguments.is(position, name));
        if arguments.is(1, "AS") && is_type(3) {
            return Ok(false);
        }
        let has_value = !is_type(1);
        match &mut self.kind {
            FieldType::Text { weight } if has_value && arguments.accept("WEIGHT") => {
                *weight = arguments.amount("WEIGHT")?
            }
            FieldType::Tag { separator } if has_value && arguments.accept("SEPARATOR") => {
                let &[byte] = arguments.value("SEPARATOR")? else {
                    return Err(errors::bad_argument("SEPARATOR", "one ASCII character"));
                };
                *separator = Some(byte);
            }
            _ => {
                let Some((_, flag)) = FLAGS.iter().find(|(name, flag)| self.allows(*flag) && arguments.accept(name))
                else {
                    return Ok(false);
                };
                self.set(*flag);
            }
        }
        Ok(true)
    }

    const fn allows(&self, flag: FieldFlag) -> bool {
        match flag {
            FieldFlag::CaseSensitive => matches!(self.kind, FieldType::Tag { .. }),
            FieldFlag::NoStem => matches!(self.kind, FieldType::Text { .. }),
            FieldFlag::SuffixTrie | FieldFlag::IndexEmpty => self.has_terms(),
            FieldFlag::Sortable | FieldFlag::NoIndex => !matches!(self.kind, FieldType::Vector(_)),
            FieldFlag::Unnormalized => self.has(FieldFlag::Sortable),
            FieldFlag::IndexMissing => true,
        }
    }

    const fn set(&mut self, flag: FieldFlag) {
        self.flags |= 1 << flag as u8;
    }

    pub const fn has(&self, flag: FieldFlag) -> bool {
        self.flags >> flag as u8 & 1 == 1
    }

    pub const fn has_terms(&self) -> bool {
        matches!(self.kind, FieldType::Tag { .. } | FieldType::Text { .. })
    }

    pub(super) fn flag_names(&self) -> impl Iterator<Item = &'static str> {
        FLAGS.iter().filter(|(_, flag)| self.has(*flag)).map(|(name, _)| *name)
    }

    pub(super) const fn type_name(&self) -> &'static str {
        match self.kind {
            FieldType::Tag { .. } => "TAG",
            FieldType::Numeric => "NUMERIC",
            FieldType::Text { .. } => "TEXT",
            FieldType::Geo => "GEO",
            FieldType::Vector(_) => "VECTOR",
        }
    }

    fn push_arguments(&self, words: &mut Vec<Vec<u8>>) {
        words.extend([self.path.clone(), "AS".into(), self.name.clone(), self.type_name().into()]);
        match self.kind {
            FieldType::Tag { separator: Some(separator) } => words.extend(["SEPARATOR".into(), vec![separator]]),
            FieldType::Text { weight } => push_words(words, &format!("WEIGHT {weight}")),
            FieldType::Vector(options) => push_words(words, &options.canonical()),
            _ => {}
        }
        let mut flags = Vec::from_iter(self.flag_names());
        // Redis reads the options of the type first.
        flags.sort_by_key(|name| matches!(*name, "SORTABLE" | "UNF" | "NOINDEX"));
        words.extend(flags.into_iter().map(Vec::from));
    }
}
