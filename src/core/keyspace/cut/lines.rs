//! The lines of a change feed: one JSON object for each key that differs between two cuts (docs/guides/change-feed.md).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Serialize, Serializer};
use serde_json::{Value as Json, json};

use super::{Difference, KeyChange};
use crate::keyspace::store::cold::ReadError;
use crate::keyspace::store::record::Record;
use crate::keyspace::value::Value;
use crate::protocol::glob;
use crate::protocol::numbers::format_double;

/// A value whose strings have more bytes than this is not printed.
const VALUE_BYTES_MAX: usize = 256 << 10;

/// Which keys a feed prints, and how.
#[derive(Clone, Debug, Default)]
pub struct LineFormat {
    pub pattern: Option<Vec<u8>>,
    pub database: Option<u8>,
    pub shows_before: bool,
}

#[derive(Serialize)]
struct Line<'a> {
    at: &'a str,
    db: u8,
    key: Text<'a>,
    #[serde(flatten)]
    now: Now,
    /// `null` for a new key.
    #[serde(skip_serializing_if = "Option::is_none")]
    before: Option<Json>,
    #[serde(skip_serializing_if = "Option::is_none")]
    before_type: Option<&'static str>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Now {
    Present {
        #[serde(rename = "type")]
        type_name: &'static str,
        #[serde(skip_serializing_if = "Option::is_none")]
        value: Option<Json>,
        expires: Option<u64>,
    },
    Removed {
        removed: &'static str,
    },
}

/// Bytes, as a string if they are valid UTF-8.
struct Text<'a>(&'a [u8]);

impl Serialize for Text<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match std::str::from_utf8(self.0) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => serializer.collect_map([("base64", STANDARD.encode(self.0))]),
        }
    }
}

impl Difference<'_> {
    /// Passes each line to `print`, with its line feed. `at` is the position of the later cut. Blocks if keys are cold.
    pub fn lines<E: From<ReadError>>(
        &self,
        format: &LineFormat,
        at: &str,
        mut print: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let wants = |database: u8, key: &[u8]| {
            format.database.is_none_or(|wanted| wanted == database)
                && format.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, key))
        };
        let mut bytes = Vec::new();
        self.visit(&wants, &mut |change| {
            bytes.clear();
            serde_json::to_writer(&mut bytes, &line(change, format, at)).expect("a Vec takes all bytes");
            bytes.push(b'\n');
            print(&bytes)
        })
    }
}

fn line<'a>(change: &KeyChange<'a>, format: &LineFormat, at: &'a str) -> Line<'a> {
    let has_expired = |record: &Record| record.is_expired(change.time.present_ms());
    let now = match change.after {
        Some(record) => Now::Present {
            type_name: record.value.type_name(),
            value: json_of(&record.value),
            expires: record.expire_at().map(|at| change.time.date_of(at)),
        },
        None => Now::Removed { removed: if change.before.is_some_and(has_expired) { "expired" } else { "deleted" } },
    };
    let mut line = Line { at, db: change.database, key: Text(change.key), now, before: None, before_type: None };
    if format.shows_before {
        line.before = change.before.map_or(Some(Json::Null), |record| json_of(&record.value));
        line.before_type = change.before.map(|record| record.value.type_name());
    }
    line
}

/// `None` for a stream, a filter, or a value that is too large.
fn json_of(value: &Value) -> Option<Json> {
    let mut bytes_left = VALUE_BYTES_MAX;
    let mut text = |bytes: &[u8]| {
        // Empty elements count too, or there would be no limit on their number.
        bytes_left = bytes_left.checked_sub(bytes.len().max(1))?;
        Some(json!(Text(bytes)))
    };
    match value {
        Value::String(string) => string.with_bytes(text),
        Value::List(list) => list.iter().map(text).collect(),
        Value::Set(set) => set.texts().in_order().map(text).collect(),
        Value::Hash(hash) => hash.iter().map(|field| Some(json!([text(field.name)?, text(field.value)?]))).collect(),
        Value::SortedSet(set) => {
            let pair = |(member, score)| {
                let mut digits = Vec::new();
                format_double(score, &mut digits);
                Some(json!([text(member)?, text(&digits)?]))
            };
            set.iter().map(pair).collect()
        }
        Value::Json(document) => text(&document.text()),
        Value::Stream(_) | Value::Bloom(_) | Value::Queue(_) | Value::Head(_) => None,
    }
}
