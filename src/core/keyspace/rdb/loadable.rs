//! What the servers of a dialect can load. Exports, full syncs and a mirror's batches all convert or leave out the rest by these rules,
//! because one such item makes a server exit, or refuse a whole batch.

use crate::keyspace::scripts::check_portable;
use crate::keyspace::store::record::Record;
use crate::keyspace::store::slot_time::SlotTime;
use crate::keyspace::value::{ExpireAt, Value};
use crate::protocol::internal::export::{ExportDialect, LoadedModules};
use crate::protocol::script::library_name;

const LOG_TARGET: &str = "pontoon::keyspace::rdb::loadable";
/// Redis refuses a later expiry of a field. It is in the year 4199.
const REDIS_FIELD_DATE_MS_MAX: u64 = (1 << 46) - 1;
/// Valkey rounds the expiries of fields up, and aborts if that overflows.
const VALKEY_FIELD_DATE_MS_MAX: u64 = 1 << 62;
/// RedisJSON parses one level fewer than Pontoon.
const DOCUMENT_DEPTH_MAX: usize = 127;

/// The expiry of a hash field as a date that the server accepts. To Redis, zero means no expiry.
pub fn field_date(at: ExpireAt, time: SlotTime, dialect: ExportDialect) -> u64 {
    let latest_ms = if dialect == ExportDialect::Valkey9 { VALKEY_FIELD_DATE_MS_MAX } else { REDIS_FIELD_DATE_MS_MAX };
    time.date_of(at).clamp(1, latest_ms)
}

/// Whether a server with these modules can load the key. Logs one that it cannot although it has the module.
pub fn suits_modules(record: &Record, modules: LoadedModules) -> bool {
    if record.value.value_type().needs_other_than(modules) {
        return false;
    }
    let is_too_deep = matches!(&record.value, Value::Json(document) if document.depth() > DOCUMENT_DEPTH_MAX);
    if is_too_deep {
        let key = record.key().escape_ascii();
        tracing::warn!(target: LOG_TARGET, %key, "a JSON document is left out, because it has more than {DOCUMENT_DEPTH_MAX} levels");
    }
    !is_too_deep
}

/// Function libraries, divided by whether a dialect's servers can load them.
#[derive(Debug, Default)]
pub struct Libraries<'a> {
    pub loadable: Vec<&'a [u8]>,
    /// Each with the reason.
    pub left_out: Vec<(&'a [u8], &'static str)>,
}

impl<'a> Libraries<'a> {
    /// Runs the body of each library.
    pub fn of(sources: impl IntoIterator<Item = &'a [u8]>, dialect: ExportDialect) -> Self {
        let mut libraries = Self::default();
        for source in sources {
            match check_portable(source, dialect) {
                Ok(()) => libraries.loadable.push(source),
                Err(reason) => libraries.left_out.push((source, reason)),
            }
        }
        libraries
    }

    pub fn log_left_out(&self) {
        for (source, reason) in &self.left_out {
            let name = library_name(source).unwrap_or_default();
            tracing::warn!(target: LOG_TARGET, library = %name.escape_ascii(), "a function library is left out for the server of --for: {reason}");
        }
    }
}
