//! The commands that turn one version of a list into another.
//!
//! Commands for the inside keep a small edit in the middle of a long list from resending much of it.

use super::commands::KeyCommands;
use crate::keyspace::value::{List, ListGap};

/// The most commands for the inside of a list. Each makes the replica search the list.
const INNER_COMMANDS_MAX: usize = 4096;
const INSERTIONS_MAX: usize = 256;

/// Returns `None` if the list has to be sent whole.
pub(super) fn edit(commands: &mut KeyCommands<'_>, new: &List, base: &List) -> Option<()> {
    let mut inner = new.gaps_from(base);
    let tail = inner.pop_if(|gap| gap.dropped.end == base.len() && gap.inserted.end == new.len());
    let has_head = inner.first().is_some_and(|gap| gap.dropped.start == 0);
    let head = has_head.then(|| inner.remove(0));
    let kept =
        head.as_ref().map_or(0, |gap| gap.dropped.end)..tail.as_ref().map_or(base.len(), |gap| gap.dropped.start);
    let changes: usize = inner.iter().map(|gap| gap.dropped.len().max(gap.inserted.len())).sum();
    let insertions: usize = inner.iter().map(|gap| gap.inserted.len().saturating_sub(gap.dropped.len())).sum();
    if kept.is_empty() || changes > INNER_COMMANDS_MAX || insertions > INSERTIONS_MAX {
        return None;
    }
    let key = commands.key;
    // From the last gap to the first, so that the indexes of the earlier version stay valid.
    inner.iter().rev().for_each(|gap| fill(commands, new, base, gap));
    if kept.len() < base.len() {
        let last = format!("-{}", base.len() - kept.end + 1);
        commands.put(&[b"LTRIM", key, kept.start.to_string().as_bytes(), last.as_bytes()]);
    }
    if inner.iter().any(|gap| gap.dropped.len() > gap.inserted.len()) {
        commands.put(&[b"LREM", key, b"0", commands.target.marker]);
    }
    if let Some(gap) = head {
        commands.put_all(&[b"LPUSH", key], &Vec::from_iter(new.range(gap.inserted).rev()));
    }
    if let Some(gap) = tail {
        commands.put_all(&[b"RPUSH", key], &Vec::from_iter(new.range(gap.inserted)));
    }
    Some(())
}

/// Overwrites the dropped elements of an inner gap, with the marker where too few are inserted, and inserts the rest.
fn fill(commands: &mut KeyCommands<'_>, new: &List, base: &List, gap: &ListGap) {
    let (key, marker) = (commands.key, commands.target.marker);
    let set = |commands: &mut KeyCommands<'_>, index: usize, element: &[u8]| {
        commands.put(&[b"LSET", key, index.to_string().as_bytes(), element]);
    };
    let mut inserted = new.range(gap.inserted.clone());
    for index in gap.dropped.clone() {
        set(commands, index, inserted.next().unwrap_or(marker));
    }
    let count = inserted.len();
    if count > 0 {
        let next = base.get(gap.dropped.end).expect("a kept element follows an inner gap");
        set(commands, gap.dropped.end, marker);
        inserted.for_each(|element| commands.put(&[b"LINSERT", key, b"BEFORE", marker, element]));
        set(commands, gap.dropped.end + count, next);
    }
}
