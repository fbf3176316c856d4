//! Detects server-driven slot migrations (`CLUSTER MIGRATESLOTS` in Valkey 9, `CLUSTER MIGRATION` in Redis 8), which `CLUSTER NODES` does
//! not show. No I/O.
//!
//! An older instance has neither these commands nor such migrations. An instance that denies permission to list them is assumed to have
//! some.

use crate::protocol::resp::reply_scan::{array, elements};

/// The terminal states of a migration. Any other state means that it is in progress.
const ENDS: [&str; 5] = ["success", "completed", "failed", "cancelled", "canceled"];
/// The `CLUSTER INFO` field in which Redis counts migrations, including failed ones that it retries.
const TASKS: &str = "cluster_slot_migration_active_tasks:";

/// Returns the reason not to fail over masters, if any, given an instance's replies to `CLUSTER INFO` and to both listing commands.
pub fn moving(info: &[u8], lists: &[&[u8]]) -> Option<String> {
    let info = String::from_utf8_lossy(info);
    let tasks = info.lines().find_map(|line| line.trim_end().strip_prefix(TASKS));
    if tasks.is_some_and(|tasks| tasks != "0") || lists.iter().any(|list| is_any_in_progress(list)) {
        return Some("slots are moving".to_owned());
    }
    let refused = lists.iter().find(|list| list.starts_with(b"-NOPERM")).filter(|_| tasks.is_none())?;
    let reason = String::from_utf8_lossy(&refused[1..]);
    Some(format!("cannot determine whether slots are moving: {}", reason.trim_end()))
}

/// Whether any migration in the list is in progress.
fn is_any_in_progress(list: &[u8]) -> bool {
    elements(list).into_iter().filter_map(array).any(|fields| {
        let state = fields.as_chunks::<2>().0.iter().find(|pair| text(pair[0]) == Some("state"));
        state.is_none_or(|state| !text(state[1]).is_some_and(|state| ENDS.contains(&state)))
    })
}

/// Decodes a RESP string that contains no line break.
fn text(reply: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(reply).ok()?;
    match text.as_bytes().first()? {
        b'+' => text[1..].strip_suffix("\r\n"),
        b'$' => text.split("\r\n").nth(1),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNKNOWN: &[u8] = b"-ERR unknown subcommand 'GETSLOTMIGRATIONS'. Try CLUSTER HELP.\r\n";

    fn list(states: &[&str]) -> Vec<u8> {
        let job = |state: &&str| format!("*4\r\n+name\r\n+x\r\n$5\r\nstate\r\n${}\r\n{state}\r\n", state.len());
        format!("*{}\r\n{}", states.len(), states.iter().map(job).collect::<String>()).into_bytes()
    }

    #[test]
    fn moves_are_seen_until_they_end() {
        let info = |tasks: u8| format!("$99\r\ncluster_state:ok\r\n{TASKS}{tasks}\r\n\r\n").into_bytes();
        for (info, valkey, redis, expected) in [
            (b"$16\r\ncluster_state:ok\r\n".to_vec(), UNKNOWN.to_vec(), UNKNOWN.to_vec(), None),
            (UNKNOWN.to_vec(), list(&["success", "cancelled", "failed"]), UNKNOWN.to_vec(), None),
            (UNKNOWN.to_vec(), list(&["success", "occurring-on-primary"]), UNKNOWN.to_vec(), Some("slots are moving")),
            (info(0), UNKNOWN.to_vec(), list(&["completed", "failed"]), None),
            (info(1), UNKNOWN.to_vec(), list(&["failed"]), Some("slots are moving")),
            (info(0), UNKNOWN.to_vec(), list(&["streaming-buffer"]), Some("slots are moving")),
            (info(0), UNKNOWN.to_vec(), b"-NOPERM no\r\n".to_vec(), None),
            (
                UNKNOWN.to_vec(),
                b"-NOPERM no\r\n".to_vec(),
                UNKNOWN.to_vec(),
                Some("cannot determine whether slots are moving: NOPERM no"),
            ),
        ] {
            assert_eq!(moving(&info, &[&valkey, &redis]).as_deref(), expected);
        }
    }
}
