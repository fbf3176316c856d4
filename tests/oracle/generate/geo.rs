//! Geospatial commands.
//!
//! Redis does not define the order of equidistant members. So positions are scattered, and the symmetric ones on the
//! edges of the map have their own key, which is never sorted.

use rand::prelude::*;

use super::{Command, Generator, Mix};

/// Places, and keys.
pub const GEO: Mix = Mix {
    families: &[(96, Generator::geo_command), (3, Generator::key_command), (1, Generator::string_command)],
    keys: &[b"g1", b"g2", b"g3", b"{g}4"],
    for_sort: false,
};

/// The only key that distances are stored to: their last bits depend on the library that computed them.
pub const DISTANCES: &[u8] = b"distances";
const EDGES: &[u8] = b"edges";
/// Around these most places are: also where the map ends, and where its first cells meet.
const CENTRES: [(f64, f64); 6] =
    [(13.4, 38.1), (0.0, 0.0), (180.0, -20.0), (-70.0, 84.0), (100.0, -67.0), (-90.0, 42.5)];

impl Generator {
    pub fn geo_command(&mut self) -> Command {
        let key = if self.one_in(8) { EDGES.to_vec() } else { self.own_key() };
        match self.random.random_range(0..16) {
            0..=4 => self.geoadd(key),
            5 => {
                let name = self.pick(&["GEOPOS", "GEOHASH"]);
                let members: Command = (0..self.random.random_range(0..5)).map(|_| self.place_name()).collect();
                self.words(name, [vec![key], members].concat())
            }
            6 => {
                let mut args = vec![key, self.place_name(), self.place_name()];
                args.extend(self.flip().then(|| self.unit().0));
                self.words("GEODIST", args)
            }
            7 => self.words("ZRANGE", [key, b"0".into(), b"-1".into(), b"WITHSCORES".into()]),
            _ => self.geo_search(key),
        }
    }

    fn geoadd(&mut self, key: Vec<u8>) -> Command {
        let mut command = self.words("GEOADD", [key.clone()]);
        while self.one_in(4) {
            command.push(self.pick(&["NX", "xx", "CH", "ch"]).into());
        }
        let most = self.pick(&[2, 5, 20]);
        for _ in 0..self.random.random_range(1..most) {
            command.extend(self.point(&key));
            command.push(self.place_name());
        }
        command
    }

    fn geo_search(&mut self, key: Vec<u8>) -> Command {
        let is_by_member = self.one_in(3);
        let centre = if is_by_member { vec![self.place_name()] } else { self.point(&key) };
        let (is_old, may_store) = (self.flip(), self.flip());
        let stores = may_store && key != EDGES && (!is_old || self.flip());
        let stores_distances = stores && self.one_in(3);
        let target = if stores_distances { DISTANCES.to_vec() } else { self.own_key() };
        let mut options = self.search_options(key != EDGES, stores);
        let mut command = if is_old {
            let [by, read_only] = [if is_by_member { "BYMEMBER" } else { "" }, if may_store { "" } else { "_RO" }];
            options.extend(stores.then(|| vec![if stores_distances { "STOREDIST" } else { "store" }.into(), target]));
            let radius = self.lengths(1);
            self.words(&format!("GEORADIUS{by}{read_only}"), [vec![key], centre, radius].concat())
        } else {
            let (by, lengths) = self.pick(&[("BYRADIUS", 1), ("bybox", 2)]);
            let from = if is_by_member { "FROMMEMBER" } else { "FROMLONLAT" };
            for option in [[vec![from.into()], centre], [vec![by.into()], self.lengths(lengths)]] {
                options.extend((!self.one_in(50)).then(|| option.concat()));
            }
            options.extend(stores_distances.then(|| vec![b"STOREDIST".to_vec()]));
            if stores { self.words("GEOSEARCHSTORE", [target, key]) } else { self.words("GEOSEARCH", [key]) }
        };
        options.shuffle(&mut self.random);
        command.extend(options.concat());
        if stores_distances {
            self.queued = Some(self.words("ZRANGE", [DISTANCES, b"0", b"-1", b"WITHSCORES"].map(Vec::from)));
        }
        command
    }

    fn search_options(&mut self, may_sort: bool, stores: bool) -> Vec<Command> {
        let mut options = Vec::new();
        for detail in ["WITHDIST", "withhash", "WITHCOORD"] {
            options.extend(self.one_in(if stores { 40 } else { 2 }).then(|| vec![detail.into()]));
        }
        if may_sort && self.flip() {
            options.push(vec![self.pick(&["ASC", "desc"]).into()]);
        }
        if may_sort && self.one_in(3) {
            options.push(vec![b"COUNT".into(), self.integer()]);
            options.extend(self.one_in(3).then(|| vec![b"ANY".to_vec()]));
        }
        if self.one_in(30) {
            let misplaced =
                self.pick(&["ANY", "BYRADIUS 1 m", "BYBOX 1 1 m", "FROMLONLAT 1 1", "FROMMEMBER p1", "COUNT"]);
            options.push(misplaced.split(' ').map(Vec::from).collect());
        }
        options
    }

    fn place_name(&mut self) -> Vec<u8> {
        let most = self.pick(&[6, 30, 300]);
        format!("p{}", self.random.random_range(0..most)).into()
    }

    fn point(&mut self, key: &[u8]) -> Command {
        if self.one_in(100) {
            let wrong = self.pick(&[["180.0001", "0"], ["1", "-85.06"], ["inf", "1e300"], ["x", "1"], ["1", "nan"]]);
            return wrong.map(Vec::from).into();
        }
        if key == EDGES {
            let longitude = self.pick(&["180", "-180", "0", "-0", "179.99999", "90"]);
            return vec![longitude.into(), self.pick(&["85.05112878", "-85.05112878", "0", "80", "-66"]).into()];
        }
        let ((longitude, latitude), spread) = (self.pick(&CENTRES), self.pick(&[0.05, 0.05, 1.0, 10.0, 80.0]));
        let [east, north] = [longitude, latitude].map(|degrees| degrees + self.random.random_range(-spread..spread));
        let north = if north.abs() > 85.05 { north.signum() * 170.1 - north } else { north };
        [(east + 180.0).rem_euclid(360.0) - 180.0, north].map(|degrees| degrees.to_string().into()).into()
    }

    /// So many lengths, and their unit.
    fn lengths(&mut self, count: usize) -> Command {
        let (unit, metres) = self.unit();
        let mut length = || match self.one_in(20) {
            true => self.pick(&["0", "-1", "inf", "x", "1e-300", "1e300"]).into(),
            false => (10_f64.powf(self.random.random_range(2.0..7.7)) / metres).to_string().into(),
        };
        (0..count).map(|_| length()).chain([unit]).collect()
    }

    /// A unit, and about how many metres it is.
    fn unit(&mut self) -> (Vec<u8>, f64) {
        let (unit, metres) = self.pick(&[("m", 1.0), ("KM", 1e3), ("ft", 0.3), ("mi", 1.6e3)]);
        (if self.one_in(50) { "yd" } else { unit }.into(), metres)
    }
}
