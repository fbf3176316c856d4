//! The arguments of `SWAPDB`, which the proxy needs for routing and the shards for execution.

use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;
use crate::topology::{Database, Selection};

const SPREAD: &str = "ERR SWAPDB cannot swap a database that is spread over the shards; use two that `spread` in shards.toml does not list";

/// The two whole databases that a `SWAPDB` exchanges, or `None` if it names the same database twice.
///
/// # Errors
/// The error for the client.
pub fn swapped_databases(args: Args<'_>, selection: Selection) -> Result<Option<[Database; 2]>, &'static str> {
    let number = |at, error| parse_i64(args.get(at)).filter(|number| i32::try_from(*number).is_ok()).ok_or(error);
    let numbers = [number(1, errors::SWAPDB_FIRST)?, number(2, errors::SWAPDB_SECOND)?];
    match numbers.map(|number| selection.select(number).map(|it| it.database)) {
        [Some(one), Some(other)] if one == other => Ok(None),
        [Some(one), Some(other)] if one.is_whole() && other.is_whole() => Ok(Some([one, other])),
        [Some(_), Some(_)] => Err(SPREAD),
        _ => Err(errors::DB_INDEX),
    }
}
