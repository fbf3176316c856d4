//! Points and distances, with their parsing and formatting.

use std::io::{Cursor, Write};

use crate::keyspace::call::{ErrorReply, Word};
use crate::protocol::errors;
use crate::protocol::numbers::parse_double;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;

/// Degrees east and west.
pub const LONGITUDE_MAX: f64 = 180.0;
/// Degrees north and south: where the square map of Web Mercator ends.
pub const LATITUDE_MAX: f64 = 85.051_128_78;
/// The earth is modelled as a sphere.
pub const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
/// One degree in radians.
pub const DEGREE: f64 = std::f64::consts::PI / 180.0;

const UNKNOWN_UNIT: &str = "ERR unsupported unit provided. please use M, KM, FT, MI";
/// The buffer size for a formatted coordinate or distance.
const NUMBER_BYTES_MAX: usize = 32;

/// A location, in degrees.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct GeoPoint {
    /// Positive to the east.
    pub longitude: f64,
    /// Positive to the north.
    pub latitude: f64,
}

impl GeoPoint {
    /// Parses the longitude at `position` and the latitude after it.
    pub fn parse(args: Args<'_>, position: usize) -> Result<Self, ErrorReply> {
        let number = |at| parse_double(args.get(at)).ok_or(errors::NOT_A_FLOAT);
        let (longitude, latitude) = (number(position)?, number(position + 1)?);
        let point = Self { longitude, latitude };
        if !point.is_valid() {
            return Err(format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}").into());
        }
        Ok(point)
    }

    pub const fn is_valid(self) -> bool {
        self.longitude.abs() <= LONGITUDE_MAX && self.latitude.abs() <= LATITUDE_MAX
    }

    /// The distance in metres along a meridian to the latitude of another point.
    pub fn meridian_distance_m(self, to: Self) -> f64 {
        EARTH_RADIUS_M * (to.latitude * DEGREE - self.latitude * DEGREE).abs()
    }

    /// The great-circle distance in metres, by the haversine formula.
    pub fn distance_m(self, to: Self) -> f64 {
        let east = libm::sin((to.longitude * DEGREE - self.longitude * DEGREE) / 2.0);
        if east == 0.0 {
            return self.meridian_distance_m(to);
        }
        let (from, to) = (self.latitude * DEGREE, to.latitude * DEGREE);
        let up = libm::sin((to - from) / 2.0);
        let haversine = up * up + libm::cos(from) * libm::cos(to) * east * east;
        // For antipodes, rounding can exceed 1. That would give NaN, which is not a valid score.
        2.0 * EARTH_RADIUS_M * libm::asin(haversine.sqrt().min(1.0))
    }

    /// Writes both coordinates, with at most 17 decimal places.
    pub fn write(self, reply: &mut ReplyWriter<'_>) {
        reply.array(2);
        for degrees in [self.longitude, self.latitude] {
            with_text(format_args!("{degrees:.17}"), |text| {
                let text = text.trim_end_matches('0').trim_end_matches('.').as_bytes();
                if reply.resp3() {
                    [b",", text, b"\r\n"].into_iter().for_each(|part| reply.raw(part));
                } else {
                    reply.bulk(text);
                }
            });
        }
    }
}

/// Parses a unit, and returns its length in metres.
pub fn parse_unit(word: &[u8]) -> Result<f64, ErrorReply> {
    match Word::of(word).as_slice() {
        b"M" => Ok(1.0),
        b"KM" => Ok(1000.0),
        b"FT" => Ok(0.3048),
        b"MI" => Ok(1609.34),
        _ => Err(UNKNOWN_UNIT.into()),
    }
}

/// Writes a distance with four decimal places.
pub fn write_distance(reply: &mut ReplyWriter<'_>, distance: f64) {
    let scaled = (distance * 10_000.0).round_ties_even() as u64;
    with_text(format_args!("{}.{:04}", scaled / 10_000, scaled % 10_000), |text| reply.bulk(text.as_bytes()));
}

fn with_text(number: std::fmt::Arguments<'_>, read: impl FnOnce(&str)) {
    let mut text = Cursor::new([0; NUMBER_BYTES_MAX]);
    text.write_fmt(number).expect("coordinates and distances are short");
    read(str::from_utf8(&text.get_ref()[..text.position() as usize]).expect("digits"));
}
