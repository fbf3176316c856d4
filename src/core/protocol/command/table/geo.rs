//! Geospatial commands.

use Category::Geo;

use super::*;
use crate::topology::history::GEO_FROM;

const WRITES: &[Flag] = &[Write, DenyOom];
const MAY_STORE: &[Flag] = &[Write, DenyOom, MovableKeys];
const SOURCE: &[KeySpec] = &[key(1, &[Ro, Access])];
const RADIUS_KEYS: &[KeySpec] = &[SOURCE[0], target(6)];
const BY_MEMBER_KEYS: &[KeySpec] = &[SOURCE[0], target(5)];
const SEARCH: &str = "O(N + log(M))";

const fn row(name: &'static str, arity: i8, flags: &[Flag], keys: &'static [KeySpec]) -> CommandSpec {
    command(name, arity).flags(flags).keys(keys).one_shard().categories(&[Geo]).level(GEO_FROM)
}

/// The key after `STORE` or `STOREDIST`, among the options that start at this position.
const fn target(options: u8) -> KeySpec {
    key(1, &[Ow, Update]).at(KeyPlace::GeoStore { options })
}

#[rustfmt::skip]
pub(super) const GEO: &[CommandSpec] = &[
    row("geoadd", -5, WRITES, &[key(1, &[Rw, Update])])
        .docs(CommandGroup::Geo, "3.2.0", "O(log(N))", "Adds locations to a sorted set or updates them.")
        .does(Work::Locates).costs(Cost::Constant),
    row("geodist", -4, &[Read], SOURCE)
        .docs(CommandGroup::Geo, "3.2.0", "O(1)", "Returns the distance between two locations.")
        .does(Work::Locates).costs(Cost::Constant),
    row("geohash", -2, &[Read], SOURCE)
        .docs(CommandGroup::Geo, "3.2.0", "O(1)", "Returns the geohashes of locations.")
        .does(Work::Locates).costs(Cost::Constant),
    row("geopos", -2, &[Read], SOURCE)
        .docs(CommandGroup::Geo, "3.2.0", "O(1)", "Returns longitude and latitude of locations.")
        .does(Work::Locates).costs(Cost::Constant),
    row("georadius", -6, MAY_STORE, RADIUS_KEYS).not_repeatable()
        .docs(CommandGroup::Geo, "3.2.0", SEARCH, "Returns or stores the locations within a distance of a point.")
        .deprecated("6.2.0", "`GEOSEARCH` and `GEOSEARCHSTORE` with `BYRADIUS`")
        .does(Work::Searches).costs(Cost::Searches),
    row("georadius_ro", -6, &[Read], SOURCE)
        .docs(CommandGroup::Geo, "3.2.10", SEARCH, "Returns the locations within a distance of a point.")
        .deprecated("6.2.0", "`GEOSEARCH` with `BYRADIUS`").does(Work::Searches).costs(Cost::Searches),
    row("georadiusbymember", -5, MAY_STORE, BY_MEMBER_KEYS).not_repeatable()
        .docs(CommandGroup::Geo, "3.2.0", SEARCH, "Returns or stores the locations within a distance of another.")
        .deprecated("6.2.0", "`GEOSEARCH` and `GEOSEARCHSTORE` with `BYRADIUS` and `FROMMEMBER`")
        .does(Work::Searches).costs(Cost::Searches),
    row("georadiusbymember_ro", -5, &[Read], SOURCE)
        .docs(CommandGroup::Geo, "3.2.10", SEARCH, "Returns the locations within a distance of another.")
        .deprecated("6.2.0", "`GEOSEARCH` with `BYRADIUS` and `FROMMEMBER`")
        .does(Work::Searches).costs(Cost::Searches),
    row("geosearch", -7, &[Read], SOURCE)
        .docs(CommandGroup::Geo, "6.2.0", SEARCH, "Returns the locations within a circle or a box.")
        .does(Work::Searches).costs(Cost::Searches),
    row("geosearchstore", -8, WRITES, &[key(1, &[Ow, Update]), key(2, &[Ro, Access])]).not_repeatable()
        .docs(CommandGroup::Geo, "6.2.0", SEARCH, "Stores the locations within a circle or a box.")
        .does(Work::Searches).costs(Cost::Searches),
];
