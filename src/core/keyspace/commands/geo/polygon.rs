//! The area of `BYPOLYGON`. As in Valkey, its edges are straight on a map of longitudes and latitudes, and none crosses the antimeridian.

use super::cell::Corners;
use super::point::{DEGREE, GeoPoint, LATITUDE_MAX};
use crate::keyspace::call::ErrorReply;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;

const NO_COUNT: &str = "ERR invalid number of vertices";
const TOO_FEW: &str = "ERR GEOSEARCH BYPOLYGON must have at least 3 vertices";

#[derive(Clone, Debug)]
pub struct Polygon {
    /// At least three.
    vertices: Vec<GeoPoint>,
}

impl Polygon {
    /// Parses the number of vertices at `position`, and the points after it.
    pub fn parse(args: Args<'_>, position: usize) -> Result<Self, ErrorReply> {
        let count = parse_i64(args.get(position)).ok_or(NO_COUNT)?;
        let given = (args.len() - position - 1) / 2;
        let count = usize::try_from(count).ok().filter(|count| (3..=given).contains(count)).ok_or(TOO_FEW)?;
        let vertices = (0..count).map(|number| GeoPoint::parse(args, position + 1 + 2 * number));
        Ok(Self { vertices: vertices.collect::<Result<_, _>>()? })
    }

    pub const fn vertex_count(&self) -> usize {
        self.vertices.len()
    }

    /// The mean of the vertices on the sphere. Distances are measured from it.
    pub fn centre(&self) -> GeoPoint {
        let [mut x, mut y, mut z] = [0.0; 3];
        for GeoPoint { longitude, latitude } in &self.vertices {
            x += libm::cos(latitude * DEGREE) * libm::cos(longitude * DEGREE);
            y += libm::cos(latitude * DEGREE) * libm::sin(longitude * DEGREE);
            z += libm::sin(latitude * DEGREE);
        }
        let latitude = libm::atan2(z, libm::hypot(x, y)) / DEGREE;
        GeoPoint { longitude: libm::atan2(y, x) / DEGREE, latitude: latitude.clamp(-LATITUDE_MAX, LATITUDE_MAX) }
    }

    pub fn bounds(&self) -> Corners {
        let extreme = |choose: fn(f64, f64) -> f64| {
            self.vertices.iter().fold(self.vertices[0], |so_far, vertex| GeoPoint {
                longitude: choose(so_far.longitude, vertex.longitude),
                latitude: choose(so_far.latitude, vertex.latitude),
            })
        };
        Corners { low: extreme(f64::min), high: extreme(f64::max) }
    }

    /// Whether a ray from the point to the east crosses an odd number of edges.
    pub fn contains(&self, point: GeoPoint) -> bool {
        let edges = self.vertices.iter().zip(self.vertices.iter().cycle().skip(self.vertices.len() - 1));
        let crossed = edges.filter(|(from, to)| {
            let crossing = || {
                (to.longitude - from.longitude) * (point.latitude - from.latitude) / (to.latitude - from.latitude)
                    + from.longitude
            };
            (from.latitude > point.latitude) != (to.latitude > point.latitude) && point.longitude < crossing()
        });
        crossed.count() % 2 == 1
    }
}
