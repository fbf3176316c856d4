//! The commands that turn one version of a stream into another.
//!
//! Their order matters: `XCLAIM` needs the entry to exist, `XSETID` needs the final length, and a group's count of read entries needs the
//! stream's final count of added ones.
//!
//! An entry may be added, delivered and deleted between two cuts, and still be pending. A placeholder stands in for it until it is claimed.

use std::collections::BTreeSet;

use super::commands::KeyCommands;
use crate::keyspace::value::{ConsumerGroup, GroupChanges, Stream, StreamEntry, StreamId};

fn text(id: StreamId) -> Vec<u8> {
    id.with_text(<[u8]>::to_vec)
}

/// Returns `None` if the stream has to be sent whole.
pub(super) fn edit(commands: &mut KeyCommands<'_>, new: &Stream, base: &Stream) -> Option<()> {
    let (key, changes) = (commands.key, new.changes_from(base));
    let (head, old_head) = (new.head(), base.head());
    let mut placeholders = BTreeSet::new();
    placeholders
        .extend(changes.pending_ids().filter(|id| old_head.last < *id && *id <= head.last && new.entry(*id).is_none()));
    let removed = Vec::from_iter(changes.removed.iter().chain(&placeholders).copied());
    let trimmed = removed.partition_point(|id| new.length() == 0 || *id < new.first_id());
    let deleted = &removed[trimmed..];
    let goes_back = head.last < old_head.last
        || head.deleted < old_head.deleted
        || changes.added.first().is_some_and(|entry| entry.id <= old_head.last)
        || deleted.last().is_some_and(|id| *id > head.deleted);
    let is_settable =
        head.deleted <= head.last && (new.length() as u64..=i64::MAX.unsigned_abs()).contains(&head.added);
    if goes_back || !is_settable {
        return None;
    }
    add_entries(commands, &changes.added, &placeholders);
    for (name, _) in base.groups().filter(|(name, _)| new.group(name).is_none()) {
        commands.put(&[b"XGROUP", b"DESTROY", key, name]);
    }
    let mut advanced = Vec::new();
    for (name, group) in new.groups() {
        let old = base.group(name);
        let known = old.and_then(|old| changes.of_group(new, group, old));
        if known.is_none() || old.is_some_and(|old| (old.last, old.read) != (group.last, group.read)) {
            advanced.push((name, group));
        }
        let changes = known.unwrap_or_else(|| {
            if old.is_some() {
                commands.put(&[b"XGROUP", b"DESTROY", key, name]);
            }
            commands.put(&[b"XGROUP", b"CREATE", key, name, b"0"]);
            new.whole_group(group)
        });
        let exists = |id: StreamId| placeholders.contains(&id) || new.entry(id).or(base.entry(id)).is_some();
        if changes.pending.iter().any(|id| !exists(*id) && new.delivery(group, *id).is_some()) {
            return None;
        }
        edit_group(commands, (new, base), (name, group), &changes)?;
    }
    commands.put_all(&[b"XDEL", key], &Vec::from_iter(deleted.iter().copied().map(text)));
    if trimmed > 0 {
        commands.put(&[b"XTRIM", key, b"MAXLEN", new.length().to_string().as_bytes()]);
    }
    if head != old_head {
        let (added, deleted) = (head.added.to_string(), text(head.deleted));
        commands.put(&[b"XSETID", key, &text(head.last), b"ENTRIESADDED", added.as_bytes(), b"MAXDELETEDID", &deleted]);
    }
    for (name, group) in advanced {
        let read = group.read.map_or(Some(-1), |read| i64::try_from(read).ok())?.to_string();
        commands.put(&[b"XGROUP", b"SETID", key, name, &text(group.last), b"ENTRIESREAD", read.as_bytes()]);
    }
    Some(())
}

/// Adds entries and placeholders in the order of their IDs.
fn add_entries(commands: &mut KeyCommands<'_>, entries: &[StreamEntry<'_>], placeholders: &BTreeSet<StreamId>) {
    let key = commands.key;
    let mut placeholders = placeholders.iter().copied().peekable();
    for entry in entries.iter().map(Some).chain([None]) {
        while let Some(id) = placeholders.next_if(|id| entry.is_none_or(|entry| *id < entry.id)) {
            commands.put(&[b"XADD", key, &text(id), b"-", b"-"]);
        }
        if let Some(entry) = entry {
            let id = text(entry.id);
            commands.put(&Vec::from_iter([b"XADD", key, &id].into_iter().chain(entry.fields)));
        }
    }
}

/// As in an export, released entries belong to the consumer with the empty name.
fn edit_group(
    commands: &mut KeyCommands<'_>,
    (new, base): (&Stream, &Stream),
    (name, group): (&[u8], ConsumerGroup),
    changes: &GroupChanges<'_>,
) -> Option<()> {
    let (key, mut acknowledged) = (commands.key, Vec::new());
    for id in changes.pending.iter().copied() {
        let Some(delivery) = new.delivery(group, id) else {
            acknowledged.push(text(id));
            continue;
        };
        let date = i64::try_from(delivery.date_ms()).ok()?.to_string();
        let count = i64::try_from(delivery.count).ok()?.to_string();
        let claim: [&[u8]; 6] = [b"XCLAIM", key, name, new.recipient(group, delivery), b"0", &text(id)];
        let options: [&[u8]; 6] = [b"TIME", date.as_bytes(), b"RETRYCOUNT", count.as_bytes(), b"FORCE", b"JUSTID"];
        commands.put(&[claim, options].concat());
    }
    commands.put_all(&[b"XACK", key, name], &acknowledged);
    let had_released = base.group(name).is_some_and(|old| base.released(old).len() > 0);
    let ends_release = had_released && new.released(group).len() == 0;
    for consumer in changes.consumers.iter().copied().chain(ends_release.then_some(&b""[..])) {
        let is_needed = new.consumer(group, consumer).is_some() || consumer.is_empty() && new.released(group).len() > 0;
        commands.put(&[b"XGROUP", if is_needed { b"CREATECONSUMER" } else { b"DELCONSUMER" }, key, name, consumer]);
    }
    Some(())
}
