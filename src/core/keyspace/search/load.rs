//! Loads the values that a search returns or sorts by. They come from the same state in which the document matched.

use std::borrow::Cow;

use super::charge;
use super::doc_id::{DocId, position_of, slot_of};
use super::extract::{FIELD_STEPS, parse_path, select};
use super::row::{Row, numbers, unchanged_tag};
use super::trees::DocumentRef;
use super::view::LOOKUP_STEPS;
use crate::keyspace::Keyspace;
use crate::keyspace::call::meter;
use crate::keyspace::store::record::Record;
use crate::keyspace::value::Value;
use crate::keyspace::value::json::{Kind, Node, Path, unescape};
use crate::protocol::search::text::lowercase;
use crate::protocol::search::{
    Allowance, Cell, Definition, Field, FieldFlag, FieldType, Projection, ResultRow, SearchResult, Source, Weigh,
    errors,
};
use crate::topology::Database;

/// A document that matches.
#[derive(Debug)]
pub struct Match<'a> {
    pub document: DocumentRef<'a>,
    /// Its row in the index, unless that is stale.
    pub row: Option<Row<'a>>,
    pub score: f64,
    /// Its distance from the vector of `KNN`, and in each vector range.
    pub nearest: Option<f32>,
    pub ranges: Vec<Option<f32>>,
}

/// A column's source, ready to be read from documents.
pub struct Column<'a> {
    keyspace: &'a Keyspace,
    source: &'a Source,
    field: Option<&'a Field>,
    name: &'a [u8],
    /// `None` for hashes, and for a name that is not a path.
    path: Option<Path<'a>>,
    has_all_matches: bool,
}

impl Keyspace {
    pub(super) fn document(&self, document: DocumentRef<'_>) -> SearchResult<&Record> {
        charge(LOOKUP_STEPS)?;
        let record = self
            .searched_table(slot_of(document.doc_id))
            .and_then(|table| table.find(position_of(document.doc_id), document.key));
        Ok(record.expect("a row that is not stale has its document"))
    }
}

impl<'a> Column<'a> {
    pub fn new(keyspace: &'a Keyspace, definition: &'a Definition, source: &'a Source) -> SearchResult<Self> {
        let field = if let Source::Field(number) | Source::Sortable(number) = source {
            Some(&definition.fields[*number])
        } else {
            None
        };
        let name: &[u8] = if let Source::Path(path) = source { path } else { field.map_or(&[], |field| &field.path) };
        let path = (definition.is_json && name.starts_with(b"$")).then(|| parse_path(name)).transpose()?;
        Ok(Self { keyspace, source, field, name, path, has_all_matches: false })
    }

    /// What `SORTBY` of `FT.SEARCH` compares: the first of the field's values.
    pub fn sort_key(&self, found: &Match<'a>, row: Row<'_>) -> SearchResult<Cell<'a>> {
        if let (Source::Sortable(number), Some(Field { kind: FieldType::Numeric, .. })) = (self.source, self.field)
            && let Some(first) = numbers(row.values(*number)).next()
        {
            return Ok(Cell::Number(first));
        }
        let first_value = |node: Node<'a>| {
            let is_value = |node: &Node<'_>| node.kind() != Kind::Null;
            if node.kind() == Kind::Array { node.children().find(is_value) } else { Some(node).filter(is_value) }
        };
        self.read(found, first_value)
    }

    #[inline]
    fn read(&self, found: &Match<'a>, choose: fn(Node<'a>) -> Option<Node<'a>>) -> SearchResult<Cell<'a>> {
        let distance = |distance: Option<f32>| distance.map_or(Cell::Missing, |it| Cell::Number(it.into()));
        let cell = match self.source {
            Source::Key => Cell::Text(found.document.key.into()),
            Source::Score => Cell::Number(found.score),
            Source::Nearest => distance(found.nearest),
            Source::Range(number) => distance(found.ranges[*number]),
            Source::Computed | Source::Hybrid(_) => Cell::Missing,
            Source::Field(_) | Source::Sortable(_) | Source::Path(_) => {
                match found.row.and_then(|row| self.in_row(row)) {
                    Some(cell) => cell,
                    None => return self.in_document(found.document, choose),
                }
            }
        };
        charge(1 + meter::of_bytes(cell.encoded_bytes()))?;
        Ok(cell)
    }

    const fn is_stored(&self) -> bool {
        matches!(self.source, Source::Field(_) | Source::Sortable(_) | Source::Path(_))
    }

    /// The value, if the row has it unchanged. That saves finding the document.
    #[inline]
    fn in_row(&self, row: Row<'a>) -> Option<Cell<'a>> {
        let (Source::Field(number) | Source::Sortable(number)) = self.source else { return None };
        match self.field?.kind {
            _ if self.has_all_matches => None,
            // Such a tag is in lower case already, or sorts as it is.
            FieldType::Tag { .. } => Some(Cell::Text(unchanged_tag(row.values(*number))?.into())),
            // A row loses the sign of a zero, and cannot tell a JSON number from an array of one.
            FieldType::Numeric if self.path.is_none() => {
                numbers(row.values(*number)).find(|it| *it != 0.0).map(Cell::Number)
            }
            _ => None,
        }
    }

    fn in_document(
        &self,
        document: DocumentRef<'_>,
        choose: fn(Node<'a>) -> Option<Node<'a>>,
    ) -> SearchResult<Cell<'a>> {
        let cell = match (&self.keyspace.document(document)?.value, &self.path) {
            (Value::Hash(hash), _) => {
                let now_ms = self.keyspace.search_time_ms(slot_of(document.doc_id));
                hash.live(self.name, now_ms).map_or(Cell::Missing, |field| Cell::Text(field.value.into()))
            }
            (Value::Json(document), Some(path)) => {
                let nodes = select(path, document)
                    .ok_or_else(|| crate::keyspace::value::json::JsonError::TooCostly.to_string())?;
                // As in Redis, the only value of a sortable field is no array.
                let is_bare = self.field.is_some_and(|field| field.has(FieldFlag::Sortable))
                    && matches!(nodes[..], [only] if only.kind() != Kind::Array);
                if self.has_all_matches && !is_bare {
                    return all_matches(&nodes, self.keyspace.search_bytes_max());
                }
                nodes.into_iter().find_map(choose).map_or(Cell::Missing, cell_of)
            }
            _ => Cell::Missing,
        };
        charge(1 + meter::of_bytes(cell.encoded_bytes()))?;
        let (Some(field), Cell::Text(text)) = (self.field, &cell) else { return Ok(cell) };
        let is_lowercased = matches!(self.source, Source::Sortable(_))
            && field.has(FieldFlag::Sortable)
            && !field.has(FieldFlag::Unnormalized);
        Ok(match field.kind {
            FieldType::Numeric => cell.as_number().map_or(cell, Cell::Number),
            _ if is_lowercased => Cell::Text(lowercase(text).into()),
            _ => cell,
        })
    }
}

fn cell_of(node: Node<'_>) -> Cell<'_> {
    match node.kind() {
        Kind::Null => Cell::Null,
        Kind::Boolean => Cell::Number((node.flat() == b"true").into()),
        Kind::Number => node.number().map_or(Cell::Missing, |number| Cell::Number(number.as_float())),
        Kind::String => Cell::Text(unescape(node.inside())),
        Kind::Array | Kind::Object => Cell::Text(text_of(node)),
    }
}

fn all_matches<'a>(nodes: &[Node<'a>], bytes_max: usize) -> SearchResult<Cell<'a>> {
    // A recursive path can match the same text many times, and the result is copied twice more.
    if nodes.iter().map(|node| node.text_len()).sum::<usize>() > bytes_max / 3 {
        return Err(errors::TOO_LARGE.into());
    }
    let first = nodes.first().and_then(|it| if it.kind() == Kind::Array { it.children().next() } else { Some(*it) });
    first.map_or(Ok(Cell::Missing), |first| Ok(Cell::Matches([cell_of(first), array_of(nodes)?].into())))
}

fn array_of(nodes: &[Node<'_>]) -> SearchResult<Cell<'static>> {
    let bytes = nodes.iter().map(|node| node.text_len() + 1).sum::<usize>() + 1;
    charge(nodes.len() + meter::of_bytes(bytes))?;
    crate::memory_hook::announce(bytes);
    let mut text = Vec::with_capacity(bytes);
    for node in nodes {
        text.push(if text.is_empty() { b'[' } else { b',' });
        text.extend_from_slice(&text_of(*node));
    }
    text.push(b']');
    Ok(Cell::Text(text.into()))
}

/// A long value is in pieces, and is copied only if the search can pay for that.
fn text_of(node: Node<'_>) -> Cow<'_, [u8]> {
    if !meter::spend(meter::of_bytes(node.text_len())) {
        return Cow::default();
    }
    crate::memory_hook::announce(node.text_len());
    node.text()
}

pub struct Loader<'a> {
    keyspace: &'a Keyspace,
    projection: &'a Projection,
    columns: Vec<Column<'a>>,
    /// For each column, whether it is loaded only for the rows that are returned.
    is_deferred: Vec<bool>,
}

impl<'a> Loader<'a> {
    pub fn new(keyspace: &'a Keyspace, definition: &'a Definition, projection: &'a Projection) -> SearchResult<Self> {
        let columns = projection.sources.iter().map(|source| {
            Ok(Column { has_all_matches: projection.has_all_matches, ..Column::new(keyspace, definition, source)? })
        });
        let is_deferred = vec![false; projection.sources.len()];
        Ok(Self { keyspace, projection, columns: columns.collect::<SearchResult<_>>()?, is_deferred })
    }

    /// Leaves the documents' values to [`Self::complete`], except in the needed columns.
    pub fn defer_all_but(&mut self, is_needed: &[bool]) {
        self.is_deferred =
            self.columns.iter().zip(is_needed).map(|(column, is_needed)| column.is_stored() && !is_needed).collect();
    }

    /// Counts a document as used, for eviction.
    pub fn note_read(&self, document: DocumentRef<'_>) -> SearchResult {
        let Keyspace { eviction, store, .. } = self.keyspace;
        let is_logged = false;
        eviction.note_read(store, Database::FIRST, self.keyspace.document(document)?, store.log_time(), is_logged);
        Ok(())
    }

    pub fn load(&self, found: &Match<'a>, allowance: &mut Allowance) -> SearchResult<ResultRow<'a>> {
        let mut row = ResultRow::default();
        self.begin(found, &mut row, allowance)?;
        self.complete_at(found.document.doc_id, &mut row, allowance)?;
        Ok(row)
    }

    /// Overwrites a row with the columns that are not deferred.
    #[inline]
    pub fn begin(&self, found: &Match<'a>, row: &mut ResultRow<'a>, allowance: &mut Allowance) -> SearchResult {
        row.key = found.document.key.into();
        row.cells.clear();
        row.cells.reserve_exact(self.columns.len());
        let mut bytes = 0;
        for (column, is_deferred) in self.columns.iter().zip(&self.is_deferred) {
            let cell = if *is_deferred { Cell::Missing } else { column.read(found, Some)? };
            bytes += cell.heap_bytes();
            allowance.borrow(bytes)?;
            row.cells.push(cell);
        }
        Ok(())
    }

    /// Adds the deferred columns, and the rest of the document if that is wanted.
    pub fn complete(&self, row: &mut ResultRow<'a>, allowance: &mut Allowance) -> SearchResult {
        let doc_id = self.keyspace.doc_id_of_key(&row.key);
        self.complete_at(doc_id, row, allowance)
    }

    fn complete_at(&self, doc_id: DocId, row: &mut ResultRow<'a>, allowance: &mut Allowance) -> SearchResult {
        let document = DocumentRef { doc_id, key: &row.key };
        let mut bytes = 0;
        for ((column, is_deferred), cell) in self.columns.iter().zip(&self.is_deferred).zip(&mut row.cells) {
            if *is_deferred {
                *cell = column.in_document(document, Some)?;
            }
            bytes += cell.heap_bytes();
            allowance.borrow(bytes)?;
        }
        if !self.projection.has_rest {
            return Ok(());
        }
        match &self.keyspace.document(document)?.value {
            Value::Hash(hash) => {
                charge(hash.len() * FIELD_STEPS + meter::of_bytes(hash.heap_bytes() as usize))?;
                allowance.borrow(bytes + hash.len() * size_of::<(&[u8], Cell<'_>)>())?;
                row.rest.reserve_exact(hash.len());
                row.rest.extend(
                    hash.iter_live(self.keyspace.search_time_ms(slot_of(doc_id)))
                        .map(|field| (field.name, Cell::Text(field.value.into()))),
                );
            }
            Value::Json(document) => {
                allowance.borrow(bytes + document.text_len())?;
                let root = document.root();
                let whole =
                    if self.projection.has_all_matches { array_of(&[root])? } else { Cell::Text(text_of(root)) };
                row.rest = vec![(b"$", whole)];
            }
            _ => unreachable!("a document is a hash or JSON"),
        }
        row.rest.retain(|(name, _)| self.projection.number_of(name).is_none());
        Ok(())
    }
}
