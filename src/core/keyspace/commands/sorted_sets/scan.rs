//! ZSCAN.

use super::super::element_scan::{ScanOptions, begin_page, scan_cursor};
use crate::keyspace::call::{CommandResult, Commands, Read, ReadCall};
use crate::keyspace::value::{SortedSet, SortedSetEncoding};
use crate::protocol::numbers::{format_double, format_double_in_full};

pub const COMMANDS: Commands = &[("zscan", Read(zscan))];

fn zscan(call: &mut ReadCall<'_>) -> CommandResult {
    let cursor = scan_cursor(call.args)?;
    let Some(set) = call.collection::<SortedSet>(call.args.get(1))? else {
        begin_page(&mut call.reply, 0, 0);
        return Ok(());
    };
    let options = ScanOptions::parse(call.args, call.keyspace.level())?;
    let is_small = set.encoding() == SortedSetEncoding::ListPack;
    let (found, next) = if is_small {
        options.walk(set.iter().map(|member| (0, member)), true, |(member, _)| *member)?
    } else {
        let members = set.iter_from_position(cursor).map(|(position, member, score)| (position, (member, score)));
        options.walk(members, false, |(member, _)| *member)?
    };
    if options.no_values {
        begin_page(&mut call.reply, next, found.len());
        found.into_iter().for_each(|(member, _)| call.reply.bulk(member));
        return Ok(());
    }
    begin_page(&mut call.reply, next, found.len() * 2);
    let mut text = Vec::new();
    for (member, score) in found {
        text.clear();
        // Only in this command, the scores of a large set are formatted with all their digits.
        if is_small {
            format_double(score, &mut text)
        } else {
            format_double_in_full(score, &mut text)
        }
        call.reply.bulk(member);
        call.reply.bulk(&text);
    }
    Ok(())
}
