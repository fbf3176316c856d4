//! The errors of search. Libraries parse those without the code `ERR`, so they must keep their text.

use std::fmt::Display;

/// The error is the text of the reply.
pub type SearchResult<T = ()> = Result<T, String>;

pub const INDEX_EXISTS: &str = "Index already exists";
pub const UNKNOWN_INDEX: &str = "Unknown index name";
pub const ALIAS_EXISTS: &str = "Alias already exists";
pub const NO_ALIAS: &str = "Alias does not exist";
pub const ALIAS_IS_INDEX: &str = "Alias conflicts with an existing index name";
pub const NO_CURSOR: &str = "Cursor not found";
pub const TIMEOUT: &str = "Timeout limit was reached";
/// A shard has another definition than the proxy sent. The proxy retries, so a client sees this only if that keeps happening.
pub const OUTDATED: &str = "ERR the index changed during the request; try again";
pub const TOO_LARGE: &str = "ERR the search needs too much memory; lower its LIMIT, or return fewer fields";
pub const CURSORS_FULL: &str = "ERR the proxy has no room for another cursor; finish or delete the open ones";
pub const OTHER_DATABASE: &str = "ERR search works only in database 0";
pub const NEEDS_MEMORY: &str = "ERR search is not available in a cluster with `disk`";
pub const NEEDS_SPREAD: &str = "ERR search needs database 0 to be listed in `spread`";
pub const NEEDS_PROXY: &str = "ERR search needs a proxy; connect to one instead of a node";
pub const IN_MULTI: &str = "ERR Command not allowed inside a transaction; send searches outside MULTI. In redis-py, use pipeline(transaction=False)";
pub const MALFORMED: &str = "ERR a proxy and a shard disagree about the format of a search";

const SHOWN_BYTES_MAX: usize = 256;

/// A client's bytes, for use in an error.
pub fn shown(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(SHOWN_BYTES_MAX)]).replace(char::is_control, " ")
}

/// Older tools look for one of the phrases at its end.
pub fn not_found(name: &[u8]) -> String {
    format!("SEARCH_INDEX_NOT_FOUND Index not found: {} (Unknown index name, no such index)", shown(name))
}

pub fn unsupported(name: &[u8]) -> String {
    format!("ERR {} is not supported in search", shown(name).to_uppercase())
}

pub fn unsupported_value(option: &str, value: &[u8]) -> String {
    unsupported(format!("{option} {}", shown(value)).as_bytes())
}

/// The case of a format's letters matters, so it is quoted unchanged.
pub fn unsupported_time_format(format: &[u8]) -> String {
    format!("ERR the time format {} is not supported in search", shown(format))
}

pub fn bad_argument(option: &str, expected: impl Display) -> String {
    format!("ERR bad arguments for {option}: expected {expected}")
}

pub fn unknown_property(name: &[u8]) -> String {
    format!("Property `{}` not loaded nor in schema", shown(name))
}

/// Fails if there are more than `most` of something.
pub fn check_limit(count: usize, most: usize, what: &str) -> SearchResult {
    if count <= most { Ok(()) } else { Err(format!("ERR search allows at most {most} {what}")) }
}
