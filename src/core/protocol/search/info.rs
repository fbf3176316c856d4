//! The reply to `FT.INFO`. It has Redis's fields in Redis's order, because some clients read them by position.

use super::errors::{self, SearchResult};
use super::text::{self, Language};
use super::{Definition, Field, FieldType};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::wire::{Wire, wire_struct};
use crate::topology::SLOT_COUNT;

wire_struct! {
    /// The state of an index in some slots.
    #[derive(Default)]
    pub struct IndexCounts {
        pub documents: u64,
        pub rejected: u64,
        pub bytes: u64,
        /// The slots that are stale as a whole.
        pub stale_slots: u64,
        pub is_indexing: bool,
    }
}

wire_struct! {
    #[derive(Default)]
    pub struct IndexHealth<'a> {
        /// The stale keys, if builds have fallen behind the writes.
        pub backlog_keys: u64,
        /// The key of one rejected document, and the reason.
        pub rejection: Option<(&'a [u8], &'a [u8])>,
    }
}

impl IndexCounts {
    /// Also sums the health.
    pub fn sum<'a>(parts: &[&'a [u8]]) -> SearchResult<(Self, IndexHealth<'a>)> {
        let mut sum = Self::default();
        let mut health = IndexHealth::default();
        for mut rest in parts.iter().copied() {
            let part = Self::take(&mut rest).ok_or(errors::MALFORMED)?;
            sum.documents += part.documents;
            sum.rejected += part.rejected;
            sum.bytes += part.bytes;
            sum.stale_slots += part.stale_slots;
            sum.is_indexing |= part.is_indexing;
            let part = IndexHealth::decoded(rest).ok_or(errors::MALFORMED)?;
            health.backlog_keys += part.backlog_keys;
            health.rejection = health.rejection.max(part.rejection);
        }
        Ok((sum, health))
    }

    fn indexed_share(self, backlog_keys: u64) -> f64 {
        // Deleted keys are stale too.
        let keys = (self.documents + self.rejected).max(backlog_keys).max(1);
        (1.0 - self.stale_slots as f64 / SLOT_COUNT as f64) * (1.0 - backlog_keys as f64 / keys as f64)
    }
}

#[derive(Clone)]
enum Item {
    Text(Vec<u8>),
    Integer(u64),
    Double(f64),
    List(Vec<Self>),
    Map(Entries),
    /// In RESP2, its flags follow its entries in the same array.
    Attribute(Entries, Vec<Self>),
}

type Entries = Vec<(&'static str, Item)>;

impl Item {
    fn text(text: impl AsRef<[u8]>) -> Self {
        Self::Text(text.as_ref().to_vec())
    }

    fn write(self, reply: &mut ReplyWriter<'_>) {
        match self {
            Self::Text(text) => reply.bulk(&text),
            Self::Integer(number) => reply.integer(number as i64),
            Self::Double(number) => reply.double(number),
            Self::List(items) => {
                reply.array(items.len());
                items.into_iter().for_each(|item| item.write(reply));
            }
            Self::Map(entries) => {
                reply.map(entries.len());
                for (name, item) in entries {
                    reply.simple(name);
                    item.write(reply);
                }
            }
            Self::Attribute(mut entries, flags) if reply.resp3() => {
                entries.push(("flags", Self::List(flags)));
                Self::Map(entries).write(reply);
            }
            Self::Attribute(entries, flags) => {
                let pairs = entries.into_iter().flat_map(|(name, item)| [Self::text(name), item]);
                Self::List(pairs.chain(flags).collect()).write(reply);
            }
        }
    }
}

/// Statistics that have no meaning here. `names` are separated by spaces.
fn unused(names: &'static str, zero: &Item) -> Entries {
    names.split(' ').map(|name| (name, zero.clone())).collect()
}

pub fn write_info(
    name: &[u8],
    definition: &Definition,
    counts: IndexCounts,
    health: IndexHealth<'_>,
    reply: &mut ReplyWriter<'_>,
) {
    let integers = |names| unused(names, &Item::Integer(0));
    let doubles = |names| unused(names, &Item::Double(0.0));
    let mut entries = vec![
        ("index_name", Item::text(name)),
        ("index_options", Item::List(Vec::from_iter(definition.forbids_markup.then(|| Item::text("NOHL"))))),
        ("index_definition", describe_keys(definition)),
        ("attributes", Item::List(definition.fields.iter().map(describe_field).collect())),
        ("num_docs", Item::Integer(counts.documents)),
    ];
    entries.extend(integers("max_doc_id num_terms num_records"));
    entries.extend(doubles("inverted_sz_mb vector_index_sz_mb"));
    entries.extend(integers("total_inverted_index_blocks"));
    entries.extend(doubles("offset_vectors_sz_mb doc_table_size_mb sortable_values_size_mb key_table_size_mb"));
    entries.extend(doubles("tag_overhead_sz_mb text_overhead_sz_mb"));
    entries.push(("total_index_memory_sz_mb", Item::Double(counts.bytes as f64 / f64::from(1 << 20))));
    entries.extend(doubles("geoshapes_sz_mb records_per_doc_avg bytes_per_record_avg"));
    entries.extend(doubles("offsets_per_term_avg offset_bits_per_record_avg"));
    entries.push(("hash_indexing_failures", Item::Integer(counts.rejected)));
    entries.extend(doubles("total_indexing_time"));
    entries.push(("indexing", Item::Integer(counts.is_indexing.into())));
    entries.push(("percent_indexed", Item::Double(counts.indexed_share(health.backlog_keys))));
    entries.extend(integers("number_of_uses cleaning"));
    let mut collector = doubles("bytes_collected total_ms_run total_cycles average_cycle_time_ms last_run_time_ms");
    collector.extend(doubles("gc_numeric_trees_missed gc_blocks_denied"));
    entries.push(("gc_stats", Item::Map(collector)));
    entries.push(("cursor_stats", Item::Map(integers("global_idle global_total index_capacity index_total"))));
    if let Some(words) = &definition.stop_words {
        entries
            .push(("stopwords_list", Item::List(words.iter().map(|word| Item::Text(text::spelling(word))).collect())));
    }
    entries.push(("dialect_stats", Item::Map(integers("dialect_1 dialect_2 dialect_3 dialect_4"))));
    entries.push(("Index Errors", describe_errors(counts.rejected, health)));
    Item::Map(entries).write(reply);
}

fn describe_errors(rejected: u64, health: IndexHealth<'_>) -> Item {
    let (key, reason) = health.rejection.unwrap_or((b"N/A", b"N/A"));
    Item::Map(vec![
        ("indexing failures", Item::Integer(rejected)),
        ("last indexing error", Item::text(reason)),
        ("last indexing error key", Item::text(key)),
        // Redis reports a failure here if searches miss documents, which they never do in Pontoon.
        ("background indexing status", Item::text("OK")),
    ])
}

fn describe_keys(definition: &Definition) -> Item {
    let mut entries = vec![
        ("key_type", Item::text(definition.key_type())),
        ("prefixes", Item::List(definition.prefixes.iter().map(Item::text).collect())),
    ];
    if definition.language != Language::DEFAULT {
        entries.push(("default_language", Item::text(definition.language.name())));
    }
    entries.push(("default_score", Item::Double(1.0)));
    Item::Map(entries)
}

fn describe_field(field: &Field) -> Item {
    let mut entries = vec![
        ("identifier", Item::text(&field.path)),
        ("attribute", Item::text(&field.name)),
        ("type", Item::text(field.type_name())),
    ];
    match field.kind {
        FieldType::Text { weight } => entries.push(("WEIGHT", Item::Double(weight))),
        FieldType::Tag { separator } => entries.push(("SEPARATOR", Item::text(separator.as_slice()))),
        FieldType::Vector(options) => {
            let [algorithm, element, metric] = options.names().map(Item::text);
            entries.extend([
                ("algorithm", algorithm),
                ("data_type", element),
                ("dim", Item::Integer(options.dimensions as u64)),
                ("distance_metric", metric),
            ]);
            if options.is_approximate {
                let tuning = [
                    ("M", options.links),
                    ("ef_construction", options.construction_effort),
                    ("ef_runtime", options.effort),
                ];
                entries.extend(tuning.map(|(name, number)| (name, Item::Integer(number as u64))));
            }
        }
        FieldType::Numeric | FieldType::Geo => {}
    }
    Item::Attribute(entries, field.flag_names().map(Item::text).collect())
}
