//! Searches for the members within a shape: GEOSEARCH, GEOSEARCHSTORE, and GEORADIUS with its variants.
//!
//! Members at equal distances stay in the order in which they were found. Redis leaves that order unspecified.

use std::ops::Range;

use super::super::sorted_sets::store;
use super::point::{GeoPoint, write_distance};
use super::query::SearchSyntax::{self, Options, Radius, RadiusByMember};
use super::query::{GeoQuery, SearchForm};
use super::shape::Shape;
use crate::keyspace::Store;
use crate::keyspace::call::{
    CommandResult, Commands, ErrorReply, Read, ReadCall, Write, WriteCall, collection_of, meter,
};
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::value::SortedSet;
use crate::protocol::command::CommandSpec;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::topology::Database;

pub const COMMANDS: Commands = &[
    ("georadius", Write(|call| search_or_store(call, Radius))),
    ("georadiusbymember", Write(|call| search_or_store(call, RadiusByMember))),
    ("geosearchstore", Write(|call| search_or_store(call, Options))),
    ("georadius_ro", Read(|call| search(call, Radius))),
    ("georadiusbymember_ro", Read(|call| search(call, RadiusByMember))),
    ("geosearch", Read(|call| search(call, Options))),
];

/// The cost of decoding a member's position and computing its distance.
const DISTANCE_STEPS: usize = 20;
/// The cost of formatting a distance or a coordinate.
const FORMAT_STEPS: usize = 30;
/// The working memory of a member that is found and sorted, and of one that is stored, without its bytes.
const FOUND_BYTES: usize = 72;
const STORED_BYTES: usize = 112;

#[derive(Clone, Copy, Debug)]
struct Found<'a> {
    member: &'a [u8],
    score: f64,
    distance_m: f64,
}

/// An upper bound on the number of members that a search request examines. With many edges to test, each counts several times.
pub fn candidates(store: &Store, database: Database, spec: &CommandSpec, args: Args<'_>) -> u64 {
    let syntax = match spec.name.trim_end_matches("_ro") {
        "georadius" => Radius,
        "georadiusbymember" => RadiusByMember,
        _ => Options,
    };
    let form = SearchForm { syntax, writes: spec.is_write(), level: store.level() };
    let record = store.record(FullKey::new(database, args.get(form.source())));
    let Some(Ok(set)) = record.map(collection_of::<SortedSet>) else { return 0 };
    let Ok(query) = GeoQuery::parse(args, form, Some(set)) else { return 0 };
    let members: u64 = ranks(set, &query).map(|ranks| ranks.len() as u64).sum();
    members * (1 + query.shape.as_ref().map_or(0, Shape::edge_count) / DISTANCE_STEPS) as u64
}

fn search(call: &mut ReadCall<'_>, syntax: SearchSyntax) -> CommandResult {
    let set = call.collection::<SortedSet>(call.args.get(1))?;
    let query = GeoQuery::parse(call.args, SearchForm { syntax, writes: false, level: call.keyspace.level() }, set)?;
    write_found(&mut call.reply, &query, &find(set, &query)?);
    Ok(())
}

fn search_or_store(call: &mut WriteCall<'_>, syntax: SearchSyntax) -> CommandResult {
    let (args, form) = (call.args, SearchForm { syntax, writes: true, level: call.keyspace.level() });
    let record = call.keyspace.peek(args.get(form.source()));
    record.into_iter().for_each(|record| record.touch(call.keyspace.log_time().get()));
    let set = record.map(collection_of::<SortedSet>).transpose()?;
    let query = GeoQuery::parse(args, form, set)?;
    let found = find(set, &query)?;
    let Some(target) = query.target else {
        write_found(&mut call.reply, &query, &found);
        return Ok(());
    };
    let score = |found: &Found<'_>| if query.stores_distance { in_unit(&query, found) } else { found.score };
    meter::hold(found.iter().map(|found| STORED_BYTES + 2 * found.member.len()).sum())?;
    let mut members: Vec<(&[u8], f64)> = found.iter().map(|found| (found.member, score(found))).collect();
    meter::charge(meter::of_sorting(members.len()) + meter::of_sorted_set(&members))?;
    // Adding zero normalizes -0 to 0, to match the order of a sorted set.
    members.sort_unstable_by(|a, b| (a.1 + 0.0).total_cmp(&(b.1 + 0.0)).then(a.0.cmp(b.0)));
    let result = SortedSet::of_ordered(&members, false);
    store(call, if syntax == Options { "geosearchstore" } else { "georadiusstore" }, args.get(target), result);
    Ok(())
}

/// The rank range of each cell that covers the shape.
fn ranks(set: &SortedSet, query: &GeoQuery) -> impl Iterator<Item = Range<usize>> {
    let cells = query.shape.iter().flat_map(|shape| shape.cells(query.centre));
    cells.map(|cell| set.ranks_of_scores(&cell.scores()))
}

fn find<'a>(set: Option<&'a SortedSet>, query: &GeoQuery) -> Result<Vec<Found<'a>>, ErrorReply> {
    let (Some(set), Some(shape)) = (set, &query.shape) else { return Ok(Vec::new()) };
    let count = query.count.unwrap_or(usize::MAX);
    let examined = ranks(set, query)
        .flat_map(|ranks| set.range(ranks))
        .take_while(|_| meter::spend(DISTANCE_STEPS + shape.edge_count()));
    let inside = examined.filter_map(|(member, score)| {
        Some(Found { member, score, distance_m: shape.distance_within(query.centre, GeoPoint::of_score(score))? })
    });
    let wanted = inside.take(if query.takes_any { count } else { usize::MAX });
    let mut found = wanted.map(|found| meter::hold(FOUND_BYTES).map(|()| found)).collect::<Result<Vec<_>, _>>()?;
    match query.descending {
        Some(_) if !meter::spend(meter::of_sorting(found.len())) => found.clear(),
        Some(false) => found.sort_by(|a, b| a.distance_m.total_cmp(&b.distance_m)),
        Some(true) => found.sort_by(|a, b| b.distance_m.total_cmp(&a.distance_m)),
        None => {}
    }
    found.truncate(count);
    Ok(found)
}

fn in_unit(query: &GeoQuery, found: &Found<'_>) -> f64 {
    found.distance_m / query.shape.as_ref().map_or(1.0, |shape| shape.unit_m)
}

fn write_found(reply: &mut ReplyWriter<'_>, query: &GeoQuery, all: &[Found<'_>]) {
    let numbers = usize::from(query.with_distance) + 2 * usize::from(query.with_point);
    if !meter::spend(all.len() * numbers * FORMAT_STEPS) {
        return;
    }
    reply.array(all.len());
    for found in all {
        if query.details() > 0 {
            reply.array(1 + query.details());
        }
        reply.bulk(found.member);
        if query.with_distance {
            write_distance(reply, in_unit(query, found));
        }
        if query.with_score {
            reply.integer(found.score as i64);
        }
        if query.with_point {
            GeoPoint::of_score(found.score).write(reply);
        }
    }
}
