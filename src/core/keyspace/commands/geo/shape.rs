//! The search area: a circle or box around a point, or a polygon, and up to nine cells that cover it.

use super::cell::{Cell, Corners, DEPTH_MAX};
use super::point::{DEGREE, EARTH_RADIUS_M, GeoPoint, parse_unit};
use super::polygon::Polygon;
use crate::keyspace::call::ErrorReply;
use crate::protocol::numbers::parse_double;
use crate::protocol::resp::request::Args;

const NO_RADIUS: &str = "ERR need numeric radius";
const NO_WIDTH: &str = "ERR need numeric width";
const NO_HEIGHT: &str = "ERR need numeric height";
const NEGATIVE_RADIUS: &str = "ERR radius cannot be negative";
const NEGATIVE_SIDE: &str = "ERR height or width cannot be negative";

/// Half the width of the map.
const HALF_EQUATOR_M: f64 = 20_037_726.37;
/// Neighbour offsets (east, north) in Redis's search order, which determines the order of an unsorted reply.
const NEIGHBOURS: [(i32, i32); 9] = [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

#[derive(Clone, Debug)]
pub struct Shape {
    outline: Outline,
    /// The length in metres of the unit used for its size and for reported distances.
    pub unit_m: f64,
}

#[derive(Clone, Debug)]
enum Outline {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
    Polygon(Polygon),
}

impl Shape {
    pub fn parse_circle(args: Args<'_>, position: usize) -> Result<Self, ErrorReply> {
        let radius = parse_double(args.get(position)).ok_or(NO_RADIUS)?;
        if radius < 0.0 {
            return Err(NEGATIVE_RADIUS.into());
        }
        Ok(Self { outline: Outline::Circle { radius }, unit_m: parse_unit(args.get(position + 1))? })
    }

    pub fn parse_box(args: Args<'_>, position: usize) -> Result<Self, ErrorReply> {
        let width = parse_double(args.get(position)).ok_or(NO_WIDTH)?;
        let height = parse_double(args.get(position + 1)).ok_or(NO_HEIGHT)?;
        if width < 0.0 || height < 0.0 {
            return Err(NEGATIVE_SIDE.into());
        }
        Ok(Self { outline: Outline::Box { width, height }, unit_m: parse_unit(args.get(position + 2))? })
    }

    pub const fn of_polygon(polygon: Polygon) -> Self {
        Self { outline: Outline::Polygon(polygon), unit_m: 1.0 }
    }

    /// How many edges are tested for each point.
    pub const fn edge_count(&self) -> usize {
        if let Outline::Polygon(polygon) = &self.outline { polygon.vertex_count() } else { 0 }
    }

    /// The distance in metres from the centre to `point`, if the point is inside the shape.
    pub fn distance_within(&self, centre: GeoPoint, point: GeoPoint) -> Option<f64> {
        match self.outline {
            Outline::Circle { radius } => Some(centre.distance_m(point)).filter(|it| *it <= radius * self.unit_m),
            Outline::Box { width, height } => {
                let abreast = GeoPoint { longitude: centre.longitude, ..point };
                let is_inside = point.meridian_distance_m(centre) <= height * self.unit_m / 2.0
                    && point.distance_m(abreast) <= width * self.unit_m / 2.0;
                is_inside.then(|| centre.distance_m(point))
            }
            Outline::Polygon(ref polygon) => polygon.contains(point).then(|| centre.distance_m(point)),
        }
    }

    /// The cells that cover it, each once.
    pub fn cells(&self, centre: GeoPoint) -> impl Iterator<Item = Cell> + use<> {
        let bounds = self.bounds(centre);
        let mut depth = self.depth(centre);
        let falls_short = |depth| {
            let edge = |east, north| Cell::around(centre, depth).beside(east, north).corners();
            edge(0, 1).high.latitude < bounds.high.latitude
                || edge(0, -1).low.latitude > bounds.low.latitude
                || edge(1, 0).high.longitude < bounds.high.longitude
                || edge(-1, 0).low.longitude > bounds.low.longitude
        };
        // One step is all that Redis takes for a circle or a box. A polygon can be far wider in degrees than in metres.
        let coarsest = if self.edge_count() > 0 { 1 } else { (depth - 1).max(1) };
        while depth > coarsest && falls_short(depth) {
            depth -= 1;
        }
        let middle = Cell::around(centre, depth);
        let Corners { low, high } = middle.corners();
        let is_needless = move |(east, north): (i32, i32)| {
            north < 0 && low.latitude < bounds.low.latitude
                || north > 0 && high.latitude > bounds.high.latitude
                || east < 0 && low.longitude < bounds.low.longitude
                || east > 0 && high.longitude > bounds.high.longitude
        };
        let needed = NEIGHBOURS.into_iter().filter(move |way| depth == 1 || !is_needless(*way));
        // On a map of four cells, opposite neighbours are the same.
        let mut last = None;
        needed
            .map(move |(east, north)| middle.beside(east, north))
            .filter(move |cell| last.replace(*cell) != Some(*cell))
    }

    /// A bounding rectangle, with the width that the shape has on the side of the nearer pole.
    fn bounds(&self, centre: GeoPoint) -> Corners {
        let (half_width, half_height) = match self.outline {
            Outline::Circle { radius } => (radius, radius),
            Outline::Box { width, height } => (width / 2.0, height / 2.0),
            Outline::Polygon(ref polygon) => return polygon.bounds(),
        };
        let up = self.unit_m * half_height / EARTH_RADIUS_M / DEGREE;
        let poleward = if centre.latitude < 0.0 { centre.latitude - up } else { centre.latitude + up };
        let east = self.unit_m * half_width / EARTH_RADIUS_M / libm::cos(poleward * DEGREE) / DEGREE;
        Corners {
            low: GeoPoint { longitude: centre.longitude - east, latitude: centre.latitude - up },
            high: GeoPoint { longitude: centre.longitude + east, latitude: centre.latitude + up },
        }
    }

    /// The depth of cells that are about as large as it is.
    fn depth(&self, centre: GeoPoint) -> u32 {
        let radius = match self.outline {
            Outline::Circle { radius } => radius,
            Outline::Box { width, height } => ((width / 2.0) * (width / 2.0) + (height / 2.0) * (height / 2.0)).sqrt(),
            Outline::Polygon(ref polygon) => {
                let Corners { low, high } = polygon.bounds();
                let corners = [
                    low,
                    high,
                    GeoPoint { latitude: high.latitude, ..low },
                    GeoPoint { latitude: low.latitude, ..high },
                ];
                corners.into_iter().map(|corner| centre.distance_m(corner)).fold(0.0, f64::max)
            }
        };
        let doubled = std::iter::successors(Some(radius * self.unit_m), |metres| Some(metres * 2.0));
        let doublings = doubled.take(2 * DEPTH_MAX as usize).take_while(|metres| *metres < HALF_EQUATOR_M).count();
        // Cells are narrower towards the poles.
        let coarser = 1 + u32::from(centre.latitude.abs() > 66.0) + u32::from(centre.latitude.abs() > 80.0);
        (doublings as u32).saturating_sub(coarser).clamp(1, DEPTH_MAX)
    }
}
