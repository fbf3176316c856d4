//! Geohashes: the map is repeatedly halved in both directions, and the bits of a cell's column and row are interleaved. So the points of a
//! cell form one contiguous range of scores.

use super::point::{GeoPoint, LATITUDE_MAX, LONGITUDE_MAX};
use crate::keyspace::value::ScoreRange;

/// How often the map is halved for a score.
pub const DEPTH_MAX: u32 = 26;
/// Standard geohashes cover all latitudes, from pole to pole.
const STANDARD_LATITUDE_MAX: f64 = 90.0;
const STANDARD_DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";

/// A rectangle of the map that was halved `depth` times. Points on the eastern and northern edges lie one past the last column or row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cell {
    column: u32,
    row: u32,
    depth: u32,
}

/// A rectangle, by two corners.
#[derive(Clone, Copy, Debug)]
pub struct Corners {
    /// South-west.
    pub low: GeoPoint,
    /// North-east.
    pub high: GeoPoint,
}

impl Cell {
    pub fn around(point: GeoPoint, depth: u32) -> Self {
        Self::on_map(point, depth, LATITUDE_MAX)
    }

    fn on_map(point: GeoPoint, depth: u32, latitude_max: f64) -> Self {
        let place = |degrees: f64, max: f64| ((degrees + max) / (2.0 * max) * f64::from(1 << depth)) as u32;
        Self { column: place(point.longitude, LONGITUDE_MAX), row: place(point.latitude, latitude_max), depth }
    }

    /// The cell `east` columns and `north` rows away, wrapping around the edges of the map.
    pub const fn beside(self, east: i32, north: i32) -> Self {
        const fn moved(place: u32, by: i32, depth: u32) -> u32 {
            if by == 0 { place } else { place.wrapping_add_signed(by) & ((1 << depth) - 1) }
        }
        Self { column: moved(self.column, east, self.depth), row: moved(self.row, north, self.depth), ..self }
    }

    /// The cell's bounding coordinates.
    pub fn corners(self) -> Corners {
        let degrees = |place: u32, max: f64| -max + f64::from(place) / f64::from(1 << self.depth) * (2.0 * max);
        let corner = |past: u32| GeoPoint {
            longitude: degrees(self.column.wrapping_add(past), LONGITUDE_MAX),
            latitude: degrees(self.row.wrapping_add(past), LATITUDE_MAX),
        };
        Corners { low: corner(0), high: corner(1) }
    }

    /// The scores of its points.
    pub const fn scores(self) -> ScoreRange {
        let (bits, finer) = (self.bits(), 2 * (DEPTH_MAX - self.depth));
        ScoreRange {
            min: (bits << finer) as f64,
            without_min: false,
            max: ((bits + 1) << finer) as f64,
            without_max: true,
        }
    }

    const fn bits(self) -> u64 {
        spread(self.row) | spread(self.column) << 1
    }
}

impl GeoPoint {
    /// The score of a member at this point.
    pub fn score(self) -> f64 {
        Cell::around(self, DEPTH_MAX).bits() as f64
    }

    /// The centre of the cell that a score encodes. Every score maps to some point.
    pub fn of_score(score: f64) -> Self {
        let bits = score as i64 as u64;
        let Corners { low, high } = Cell { column: gather(bits >> 1), row: gather(bits), depth: DEPTH_MAX }.corners();
        Self {
            longitude: ((low.longitude + high.longitude) / 2.0).clamp(-LONGITUDE_MAX, LONGITUDE_MAX),
            latitude: ((low.latitude + high.latitude) / 2.0).clamp(-LATITUDE_MAX, LATITUDE_MAX),
        }
    }

    /// The standard geohash. The bits fill ten characters, and Redis appends a zero.
    pub fn geohash(self) -> [u8; 11] {
        let bits = Cell::on_map(self, DEPTH_MAX, STANDARD_LATITUDE_MAX).bits();
        std::array::from_fn(|at| if at < 10 { STANDARD_DIGITS[(bits >> (47 - 5 * at)) as usize & 31] } else { b'0' })
    }
}

/// Masks of every other bit, pair of bits, and so on.
const ALTERNATING: [u64; 6] = [
    0x5555_5555_5555_5555,
    0x3333_3333_3333_3333,
    0x0f0f_0f0f_0f0f_0f0f,
    0x00ff_00ff_00ff_00ff,
    0x0000_ffff_0000_ffff,
    0x0000_0000_ffff_ffff,
];

/// Inserts a zero before each bit.
const fn spread(number: u32) -> u64 {
    let (mut bits, mut round) = (number as u64, 5);
    while round > 0 {
        round -= 1;
        bits = (bits | bits << (1 << round)) & ALTERNATING[round];
    }
    bits
}

/// Extracts every other bit, starting with the lowest.
fn gather(bits: u64) -> u32 {
    (0..5).fold(bits & ALTERNATING[0], |bits, round| (bits | bits >> (1 << round)) & ALTERNATING[round + 1]) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn palermo_is_where_the_manual_of_redis_has_it() {
        let score = GeoPoint { longitude: 13.361_389, latitude: 38.115_556 }.score();
        assert_eq!(score as u64, 3_479_099_956_230_698);
        assert_eq!(&GeoPoint::of_score(score).geohash(), b"sqc8b49rny0");
    }

    #[test]
    fn any_score_is_a_point_of_the_map() {
        for score in [0.0, -1.0, 0.5, 1e300, -1e300, 4.6e18, f64::INFINITY, f64::NEG_INFINITY] {
            let point = GeoPoint::of_score(score);
            assert!(point.longitude.abs() <= LONGITUDE_MAX && point.latitude.abs() <= LATITUDE_MAX, "{score}");
        }
    }
}
