//! Commands on individual members: GEOADD, GEOPOS, GEOHASH, GEODIST.

use super::super::sorted_sets::{AddOptions, add_members};
use super::point::{GeoPoint, parse_unit, write_distance};
use crate::keyspace::call::{CommandResult, Commands, Read, ReadCall, Word, Write, WriteCall};
use crate::keyspace::value::SortedSet;
use crate::protocol::errors;

pub const COMMANDS: Commands =
    &[("geoadd", Write(geoadd)), ("geopos", Read(geopos)), ("geohash", Read(geohash)), ("geodist", Read(geodist))];

fn geoadd(call: &mut WriteCall<'_>) -> CommandResult {
    let (args, mut options, mut first) = (call.args, AddOptions::default(), 2);
    for word in args.from(2) {
        match Word::of(word).as_slice() {
            b"NX" => options.only_new = true,
            b"XX" => options.only_present = true,
            b"CH" => options.count_changed = true,
            _ => break,
        }
        first += 1;
    }
    let rest = args.len() - first;
    if rest == 0 || rest % 3 != 0 || options.only_new && options.only_present {
        return Err(errors::SYNTAX.into());
    }
    let score_at = |at| GeoPoint::parse(args, at).map(GeoPoint::score);
    let scores: Vec<f64> = (first..args.len()).step_by(3).map(score_at).collect::<Result<_, _>>()?;
    add_members(call, &options, scores.iter().zip(args.from(first + 2).step_by(3)))
}

fn place(set: Option<&SortedSet>, member: &[u8]) -> Option<GeoPoint> {
    set?.score(member).map(GeoPoint::of_score)
}

fn geopos(call: &mut ReadCall<'_>) -> CommandResult {
    let set = call.collection(call.args.get(1))?;
    call.reply.array(call.args.len() - 2);
    for member in call.args.from(2) {
        match place(set, member) {
            Some(point) => point.write(&mut call.reply),
            None => call.reply.null_array(),
        }
    }
    Ok(())
}

fn geohash(call: &mut ReadCall<'_>) -> CommandResult {
    let set = call.collection(call.args.get(1))?;
    call.reply.array(call.args.len() - 2);
    for member in call.args.from(2) {
        match place(set, member) {
            Some(point) => call.reply.bulk(&point.geohash()),
            None => call.reply.null(),
        }
    }
    Ok(())
}

fn geodist(call: &mut ReadCall<'_>) -> CommandResult {
    let args = call.args;
    let unit_m = match args.len() {
        4 => 1.0,
        5 => parse_unit(args.get(4))?,
        _ => return Err(errors::SYNTAX.into()),
    };
    let set = call.collection(args.get(1))?;
    match place(set, args.get(2)).zip(place(set, args.get(3))) {
        Some((from, to)) => write_distance(&mut call.reply, from.distance_m(to) / unit_m),
        None => call.reply.null(),
    }
    Ok(())
}
