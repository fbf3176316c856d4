//! The arguments of GEORADIUS, GEOSEARCH and their variants, validated in the same order as in Redis 7.2.

use super::point::GeoPoint;
use super::polygon::Polygon;
use super::shape::Shape;
use crate::keyspace::call::{ErrorReply, Word, integer};
use crate::keyspace::value::SortedSet;
use crate::protocol::errors;
use crate::protocol::resp::request::Args;
use crate::topology::Level;
use crate::topology::history::REDIS_8_FROM;

const NO_MEMBER: &str = "ERR could not decode requested zset member";
const COUNT_NOT_POSITIVE: &str = "ERR COUNT must be > 0";
const ANY_WITHOUT_COUNT: &str = "ERR the ANY argument requires COUNT argument";
const RADIUS_STORE_WITH: &str =
    "ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and WITHCOORD options";
const SEARCH_STORE_WITH: &str = "ERR GEOSEARCHSTORE is not compatible with WITHDIST, WITHHASH and WITHCOORD options";
const NO_CENTRE: &str = "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for ";
const NO_SHAPE: &str = "ERR exactly one of BYRADIUS and BYBOX can be specified for ";

/// How a command specifies its centre and shape.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchSyntax {
    /// GEORADIUS: a point and a radius after the key.
    Radius,
    /// GEORADIUSBYMEMBER: a member and a radius.
    RadiusByMember,
    /// GEOSEARCH: among the options.
    Options,
}

/// The properties of a search that follow from the command name and the feature level.
#[derive(Clone, Copy, Debug)]
pub struct SearchForm {
    pub syntax: SearchSyntax,
    /// Whether it is a write: one that may store, or must.
    pub writes: bool,
    pub level: Level,
}

impl SearchForm {
    /// The position of the key that is searched.
    pub fn source(self) -> usize {
        if self.syntax == SearchSyntax::Options && self.writes { 2 } else { 1 }
    }
}

/// A parsed search request.
#[derive(Clone, Debug, Default)]
pub struct GeoQuery {
    /// Meaningless if the key does not exist.
    pub centre: GeoPoint,
    /// `None` only if the key does not exist.
    pub shape: Option<Shape>,
    /// The sort direction: `None` for unsorted, `Some(true)` for farthest first.
    pub descending: Option<bool>,
    /// The maximum number of members to return.
    pub count: Option<usize>,
    /// `ANY`: whether to stop at the first matches found.
    pub takes_any: bool,
    /// `WITHDIST`.
    pub with_distance: bool,
    /// `WITHHASH`.
    pub with_score: bool,
    /// `WITHCOORD`.
    pub with_point: bool,
    /// The argument position of the destination key.
    pub target: Option<usize>,
    pub stores_distance: bool,
}

/// Which of the mutually exclusive options were given.
#[derive(Clone, Copy, Debug, Default)]
struct Given {
    member: bool,
    point: bool,
    circle: bool,
    rectangle: bool,
    polygon: bool,
}

impl GeoQuery {
    /// Parses a request whose key holds `set`.
    pub fn parse(args: Args<'_>, form: SearchForm, set: Option<&SortedSet>) -> Result<Self, ErrorReply> {
        let mut query = Self::default();
        let mut position = match form.syntax {
            SearchSyntax::Radius => {
                (query.centre, query.shape) = (GeoPoint::parse(args, 2)?, Some(Shape::parse_circle(args, 4)?));
                6
            }
            SearchSyntax::RadiusByMember => {
                query.centre = place_of(set, args.get(2))?;
                query.shape = set.map(|_| Shape::parse_circle(args, 3)).transpose()?;
                5
            }
            SearchSyntax::Options => {
                query.target = form.writes.then_some(1);
                form.source() + 1
            }
        };
        let mut given = Given::default();
        while position < args.len() {
            position += 1 + query.take_option(args, position, form, set, &mut given)?;
        }
        query.check(args, form, given)?;
        if query.count.is_some() && !query.takes_any {
            query.descending.get_or_insert(false);
        }
        Ok(query)
    }

    /// How many fields the reply has for each member in addition to its name.
    pub fn details(&self) -> usize {
        usize::from(self.with_distance) + usize::from(self.with_score) + usize::from(self.with_point)
    }

    /// Parses the option at `position`. Returns its number of arguments.
    fn take_option(
        &mut self,
        args: Args<'_>,
        position: usize,
        form: SearchForm,
        set: Option<&SortedSet>,
        given: &mut Given,
    ) -> Result<usize, ErrorReply> {
        let (next, is_search) = (position + 1, form.syntax == SearchSyntax::Options);
        let rest = args.len() - next;
        // A polygon takes the place of both the centre and the shape.
        let is_around_point = is_search && !given.polygon;
        let may_have_polygon = is_search && !(given.member || given.point || given.circle || given.rectangle);
        match Word::of(args.get(position)).as_slice() {
            b"WITHDIST" => self.with_distance = true,
            b"WITHHASH" => self.with_score = true,
            b"WITHCOORD" => self.with_point = true,
            b"ANY" => self.takes_any = true,
            b"ASC" => self.descending = Some(false),
            b"DESC" => self.descending = Some(true),
            b"STOREDIST" if form.writes && is_search => self.stores_distance = true,
            word @ (b"STORE" | b"STOREDIST") if form.writes && !is_search && rest >= 1 => {
                (self.target, self.stores_distance) = (Some(next), word == b"STOREDIST");
                return Ok(1);
            }
            b"COUNT" if rest >= 1 => {
                let count = usize::try_from(integer(args, next)?).ok().filter(|count| *count > 0);
                self.count = Some(count.ok_or(COUNT_NOT_POSITIVE)?);
                return Ok(1);
            }
            b"FROMMEMBER" if is_around_point && rest >= 1 && !given.point => {
                (self.centre, given.member) = (place_of(set, args.get(next))?, true);
                return Ok(1);
            }
            b"FROMLONLAT" if is_around_point && rest >= 2 && !given.member => {
                (self.centre, given.point) = (GeoPoint::parse(args, next)?, true);
                return Ok(2);
            }
            b"BYRADIUS" if is_around_point && rest >= 2 && !given.rectangle => {
                (self.shape, given.circle) = (Some(Shape::parse_circle(args, next)?), true);
                return Ok(2);
            }
            b"BYBOX" if is_around_point && rest >= 3 && !given.circle => {
                (self.shape, given.rectangle) = (Some(Shape::parse_box(args, next)?), true);
                return Ok(3);
            }
            b"BYPOLYGON" if may_have_polygon && rest >= 2 && form.level >= REDIS_8_FROM => {
                let polygon = Polygon::parse(args, next)?;
                let count = 1 + 2 * polygon.vertex_count();
                self.centre = polygon.centre();
                self.shape = Some(Shape::of_polygon(polygon));
                given.polygon = true;
                return Ok(count);
            }
            _ => return Err(errors::SYNTAX.into()),
        }
        Ok(0)
    }

    /// Checks that the options are compatible.
    fn check(&self, args: Args<'_>, form: SearchForm, given: Given) -> Result<(), ErrorReply> {
        let is_search = form.syntax == SearchSyntax::Options;
        if self.target.is_some() && self.details() > 0 {
            return Err(if is_search { SEARCH_STORE_WITH } else { RADIUS_STORE_WITH }.into());
        }
        if is_search && !given.member && !given.point && !given.polygon {
            return Err(ErrorReply::quoting(NO_CENTRE, args.name()));
        }
        if is_search && self.shape.is_none() {
            return Err(ErrorReply::quoting(NO_SHAPE, args.name()));
        }
        if self.takes_any && self.count.is_none() {
            return Err(ANY_WITHOUT_COUNT.into());
        }
        Ok(())
    }
}

/// A member's location. A missing key is not an error, because the search then finds nothing anyway.
fn place_of(set: Option<&SortedSet>, member: &[u8]) -> Result<GeoPoint, ErrorReply> {
    let Some(set) = set else { return Ok(GeoPoint::default()) };
    Ok(GeoPoint::of_score(set.score(member).ok_or(NO_MEMBER)?))
}
