//! Turns a hash or a JSON document into a [row](super::row).

use super::charge;
use super::row::{Row, encode_number, unchanged_tag};
use crate::keyspace::call::meter;
use crate::keyspace::commands::geo::GeoPoint;
use crate::keyspace::store::record::Record;
use crate::keyspace::value::Value;
use crate::keyspace::value::json::{Budget, Json, Kind, Node, Path, unescape};
use crate::memory_hook;
use crate::protocol::numbers::parse_double;
use crate::protocol::search::text::{self, MARKER, STEMMED_BYTES_MIN, TERM_END};
use crate::protocol::search::{
    Allowance, Definition, Field, FieldFlag, FieldType, SearchResult, VectorOptions, errors,
};
use crate::protocol::wire::put_varint;
use crate::topology::history::SEARCH_FROM;

/// The cost of finding a field in a document.
pub const FIELD_STEPS: usize = 8;
/// A byte of text can become a word and a stem, each in a buffer and then in the row.
const COPIES: usize = 4;

/// Whether a record is a document of an index.
pub fn is_document(definition: &Definition, record: &Record) -> bool {
    matches!((&record.value, definition.is_json), (Value::Hash(_), false) | (Value::Json(_), true))
        && definition.covers(record.key())
}

pub fn parse_path(text: &[u8]) -> SearchResult<Path<'_>> {
    let invalid = |cause: &str| format!("ERR invalid JSON path `{}`{cause}", errors::shown(text));
    if !text.starts_with(b"$") {
        return Err(invalid(": it must start with `$`"));
    }
    let path = Path::parse(text, &mut Budget::unmetered(text.len()).at_level(SEARCH_FROM));
    path.map_err(|error| invalid(error.to_string().trim_start_matches("ERR invalid JSON path")))
}

fn paths_of(definition: &Definition) -> SearchResult<Vec<Path<'_>>> {
    definition.fields.iter().filter(|_| definition.is_json).map(|field| parse_path(&field.path)).collect()
}

/// Checks what [`Definition::parse`] cannot know.
pub fn check_paths(definition: &Definition) -> SearchResult {
    paths_of(definition).map(drop)
}

/// The matches of a path, or `None` if it is beyond the budget of a JSON command.
pub fn select<'a>(path: &Path<'_>, document: &'a Json) -> Option<Vec<Node<'a>>> {
    let hold = |bytes| {
        memory_hook::announce(bytes);
        true
    };
    path.select(
        document.root(),
        &mut Budget::new(document.text_len(), 0, meter::spend).holding(hold).at_level(SEARCH_FROM),
    )
    .ok()
}

pub struct Extractor<'d> {
    definition: &'d Definition,
    paths: Vec<Path<'d>>,
    /// Splitting text is slow, and never rejects a document. So it is skipped if nothing depends on words.
    reads_words: bool,
    row: Vec<u8>,
    // The current field.
    values: Vec<u8>,
    stems: Vec<u8>,
    word_count: u64,
    /// The field that has rejected the last document.
    rejected_by: Option<usize>,
}

impl<'d> Extractor<'d> {
    pub fn new(definition: &'d Definition, reads_words: bool) -> SearchResult<Self> {
        Ok(Self {
            definition,
            paths: paths_of(definition)?,
            reads_words,
            row: Vec::new(),
            values: Vec::new(),
            stems: Vec::new(),
            word_count: 0,
            rejected_by: None,
        })
    }

    /// The row of a [document](is_document), without the fields that have expired by `now_ms`.
    pub fn extract(&mut self, record: &Record, now_ms: u64, allowance: &mut Allowance) -> SearchResult<Row<'_>> {
        self.row.clear();
        self.rejected_by = None;
        for (number, field) in self.definition.fields.iter().enumerate() {
            charge(FIELD_STEPS)?;
            self.values.clear();
            self.stems.clear();
            self.word_count = 0;
            let is_present = match &record.value {
                _ if field.has(FieldFlag::NoIndex) && !field.has(FieldFlag::Sortable) => Some(false),
                Value::Hash(hash) => match hash.live(&field.path, now_ms) {
                    Some(found) => {
                        self.pay(field, found.value.len(), allowance)?;
                        let added = self.add_string(field, found.value);
                        self.mark_changed_tags(field, |kept| kept == found.value);
                        added.map(|()| true)
                    }
                    None => Some(false),
                },
                Value::Json(document) => match select(&self.paths[number], document) {
                    Some(nodes) => {
                        self.pay(field, nodes.iter().map(|node| node.text_len()).sum(), allowance)?;
                        let added = self.add_nodes(field, &nodes);
                        self.mark_changed_tags(field, |kept| {
                            matches!(nodes[..], [node] if node.kind() == Kind::String && *unescape(node.inside()) == *kept)
                        });
                        added.map(|()| !nodes.is_empty())
                    }
                    None => None,
                },
                _ => unreachable!("a document is a hash or JSON"),
            };
            match is_present {
                Some(true) => self.end_field(field),
                Some(false) => self.row.push(0),
                None => {
                    self.rejected_by = Some(number);
                    return Ok(Row(&[]));
                }
            }
        }
        Ok(Row(&self.row))
    }

    /// Why the last document was rejected, if it was. The text has none of its values.
    pub fn rejection(&self, record: &Record) -> Option<String> {
        let number = self.rejected_by?;
        let field = &self.definition.fields[number];
        let name = errors::shown(&field.name);
        let (kind, expected) = match (field.kind, &record.value) {
            (_, Value::Json(document)) if select(&self.paths[number], document).is_none() => {
                return Some(format!("The path of `{name}` exceeds the work limit for JSON"));
            }
            (FieldType::Numeric, _) => ("numeric", "a number".to_owned()),
            (FieldType::Geo, _) => ("geo", "a string with a valid `longitude,latitude`".to_owned()),
            (FieldType::Tag { .. }, _) => ("tag", "a string, a boolean, or an array of strings".to_owned()),
            (FieldType::Text { .. }, _) => ("text", "a string, or an array of strings".to_owned()),
            (FieldType::Vector(options), Value::Hash(hash)) => {
                let bytes = hash.live(&field.path, 0).map_or(0, |found| found.value.len());
                ("vector", format!("a blob size of {} bytes instead of {bytes}", options.blob_bytes()))
            }
            (FieldType::Vector(options), _) => {
                ("vector", format!("an array of {} numbers of its type", options.dimensions))
            }
        };
        Some(format!("Invalid {kind} value in `{name}`: expected {expected}"))
    }

    fn mark_changed_tags(&mut self, field: &Field, is_original: impl FnOnce(&[u8]) -> bool) {
        if matches!(field.kind, FieldType::Tag { .. })
            && unchanged_tag(&self.values).is_some_and(|kept| !is_original(kept))
        {
            add_term(&mut self.values, |list| list.push(MARKER));
        }
    }

    fn pay(&self, field: &Field, bytes: usize, allowance: &mut Allowance) -> SearchResult {
        charge(match field.kind {
            FieldType::Text { .. } if self.reads_words => 2 * bytes,
            FieldType::Text { .. } => meter::of_bytes(bytes),
            FieldType::Vector(_) if !self.definition.is_json => meter::of_bytes(bytes),
            _ => bytes / 4,
        })?;
        allowance.borrow(self.row.len() + COPIES * bytes)
    }

    fn end_field(&mut self, field: &Field) {
        let mut head = Vec::new();
        if matches!(field.kind, FieldType::Text { .. }) {
            put_varint(&mut head, self.word_count);
            put_varint(&mut head, self.values.len() as u64);
        }
        let parts = [&head, &self.values, &self.stems];
        put_varint(&mut self.row, 1 + parts.iter().map(|part| part.len() as u64).sum::<u64>());
        parts.iter().for_each(|part| self.row.extend_from_slice(part));
    }

    /// Like the other `add` methods, it returns `None` if the value rejects its document.
    fn add_string(&mut self, field: &Field, value: &[u8]) -> Option<()> {
        match field.kind {
            FieldType::Numeric => self.values.extend(encode_number(parse_double(value)?)),
            FieldType::Geo => {
                let (longitude, latitude) = value.split_at(value.iter().position(|byte| b", ".contains(byte))?);
                let point = GeoPoint {
                    longitude: parse_double(longitude)?,
                    latitude: parse_double(latitude[1..].trim_ascii_start())?,
                };
                // Redis stores a geohash.
                let point = point.is_valid().then(|| GeoPoint::of_score(point.score()))?;
                self.values.extend([point.latitude, point.longitude].into_iter().flat_map(encode_number));
            }
            FieldType::Vector(options) => options.put_blob(value, &mut self.values)?,
            _ if field.has(FieldFlag::NoIndex) => {}
            FieldType::Tag { separator: None } => self.add_tag(field, value),
            FieldType::Tag { separator: Some(separator) } => {
                value.split(|byte| *byte == separator).for_each(|tag| self.add_tag(field, tag.trim_ascii()))
            }
            FieldType::Text { .. } if self.reads_words => self.add_words(field, value),
            FieldType::Text { .. } => {}
        }
        Some(())
    }

    fn add_tag(&mut self, field: &Field, tag: &[u8]) {
        if !tag.is_empty() || field.has(FieldFlag::IndexEmpty) {
            add_term(&mut self.values, |list| text::put_term(tag, field.has(FieldFlag::CaseSensitive), list));
        }
    }

    fn add_words(&mut self, field: &Field, value: &[u8]) {
        if !self.values.is_empty() {
            add_term(&mut self.values, |list| list.push(MARKER));
        }
        if value.is_empty() {
            return self.add_tag(field, value);
        }
        let mut term = Vec::new();
        for (_, word) in text::words(value) {
            term.clear();
            text::put_term(&text::unescape(word), false, &mut term);
            if term.is_empty() || self.definition.is_stop_word(&term) {
                continue;
            }
            self.word_count += 1;
            add_term(&mut self.values, |list| list.extend_from_slice(&term));
            if term.len() >= STEMMED_BYTES_MIN
                && !field.has(FieldFlag::NoStem)
                && let Some(stem) = self.definition.language.stem(&term)
            {
                add_term(&mut self.stems, |list| list.extend(stem));
            }
        }
    }

    fn add_nodes(&mut self, field: &Field, nodes: &[Node<'_>]) -> Option<()> {
        let is_vector = |node: &Node<'_>| {
            matches!(field.kind, FieldType::Vector(_))
                && node.children().next().is_none_or(|first| first.kind() == Kind::Number)
        };
        match nodes {
            [node] if node.kind() == Kind::Boolean && matches!(field.kind, FieldType::Tag { .. }) => {
                self.add_string(field, node.flat())
            }
            [node] if node.kind() == Kind::Array && !is_vector(node) => {
                node.children().try_for_each(|child| self.add_node(field, child))
            }
            _ => nodes.iter().try_for_each(|node| self.add_node(field, *node)),
        }
    }

    fn add_node(&mut self, field: &Field, node: Node<'_>) -> Option<()> {
        match (node.kind(), field.kind) {
            (Kind::Null, _) => Some(()),
            (Kind::Number, FieldType::Numeric) => {
                node.number().map(|number| self.values.extend(encode_number(number.as_float())))
            }
            (Kind::Array, FieldType::Vector(options)) => self.add_vector(options, node),
            (Kind::String, FieldType::Tag { .. } | FieldType::Text { .. } | FieldType::Geo) => {
                self.add_string(field, &unescape(node.inside()))
            }
            _ => None,
        }
    }

    fn add_vector(&mut self, options: VectorOptions, array: Node<'_>) -> Option<()> {
        let mut elements = array.children();
        for _ in 0..options.dimensions {
            self.values.extend(options.round(elements.next()?.number()?.as_float())?.to_le_bytes());
        }
        elements.next().is_none().then_some(())
    }
}

fn add_term(list: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    if list.is_empty() {
        list.push(TERM_END);
    }
    write(list);
    list.push(TERM_END);
}
