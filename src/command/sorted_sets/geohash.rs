//! Places on Earth as Redis keeps them: longitude and latitude, 26 bits each and interleaved, are the score of a sorted set. Places that
//! are near each other mostly have scores that are near each other, so an area is a few ranges of scores.
//!
//! All is computed in the order in which Redis does it, so that answers are the same to the last digit.

pub(crate) const LONGITUDE_MAX: f64 = 180.0;
pub(crate) const LATITUDE_MAX: f64 = 85.051_128_78;
/// Of a coordinate in a score.
const BITS: u32 = 26;
/// The mean radius of WGS-84, and half the width of its Mercator map.
const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
const MERCATOR_MAX_M: f64 = 20_037_726.37;
const ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Place {
    pub longitude: f64,
    pub latitude: f64,
}

/// Bits of latitude and longitude, the latter's higher.
fn interleaved(latitude: u32, longitude: u32) -> u64 {
    let spread = |bits: u32| {
        let steps = [(16, 0x0000_FFFF_0000_FFFF), (8, 0x00FF_00FF_00FF_00FF), (4, 0x0F0F_0F0F_0F0F_0F0F)];
        let steps = steps.into_iter().chain([(2, 0x3333_3333_3333_3333), (1, 0x5555_5555_5555_5555)]);
        steps.fold(u64::from(bits), |bits, (by, mask)| (bits | bits << by) & mask)
    };
    spread(latitude) | spread(longitude) << 1
}

/// Every other bit, from the lowest on.
fn gathered(bits: u64) -> u32 {
    let steps = [(1, 0x3333_3333_3333_3333), (2, 0x0F0F_0F0F_0F0F_0F0F), (4, 0x00FF_00FF_00FF_00FF), (8, 0x0000_FFFF_0000_FFFF)];
    let steps = steps.into_iter().chain([(16, 0x0000_0000_FFFF_FFFF)]);
    steps.fold(bits & 0x5555_5555_5555_5555, |bits, (by, mask)| (bits | bits >> by) & mask) as u32
}

/// A rectangle of the map, with so many bits of each coordinate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cell {
    bits: u64,
    step: u32,
}

/// Its borders.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Borders {
    west: f64,
    east: f64,
    south: f64,
    north: f64,
}

impl Cell {
    fn of(place: Place, step: u32, latitude_max: f64) -> Cell {
        let part = |value: f64, most: f64| ((value + most) / (most + most) * (1_u64 << step) as f64) as u32;
        Cell { bits: interleaved(part(place.latitude, latitude_max), part(place.longitude, LONGITUDE_MAX)), step }
    }

    fn borders(self) -> Borders {
        let at = |index: u32, most: f64| -most + f64::from(index) / (1_u64 << self.step) as f64 * (most + most);
        let (latitude, longitude) = (gathered(self.bits), gathered(self.bits >> 1));
        Borders {
            west: at(longitude, LONGITUDE_MAX),
            east: at(longitude.wrapping_add(1), LONGITUDE_MAX),
            south: at(latitude, LATITUDE_MAX),
            north: at(latitude.wrapping_add(1), LATITUDE_MAX),
        }
    }

    /// The cell so many to the east and to the north, around the world in both directions.
    fn beside(self, east: i32, north: i32) -> Cell {
        let most = u32::MAX >> (32 - self.step);
        // The eastern and the northern end of the map have a bit more.
        let moved = |bits: u64, by: i32| if by == 0 { gathered(bits) } else { gathered(bits).wrapping_add_signed(by) & most };
        Cell { bits: interleaved(moved(self.bits, north), moved(self.bits >> 1, east)), ..self }
    }

    /// The scores of places in it: from this one on, and below that one.
    fn scores(self) -> (f64, f64) {
        let shift = 2 * (BITS - self.step);
        ((self.bits << shift) as f64, ((self.bits + 1) << shift) as f64)
    }
}

pub(crate) fn score_of(place: Place) -> f64 {
    Cell::of(place, BITS, LATITUDE_MAX).bits as f64
}

/// The bits of any score, as the processors for which Redis is built turn it into a whole number.
fn bits_of(score: f64) -> u64 {
    const HIGHEST: f64 = (1_u64 << 63) as f64;
    let signed = |number: f64| if (-HIGHEST..HIGHEST).contains(&number) { number as i64 as u64 } else { 1 << 63 };
    if score < HIGHEST { signed(score) } else { signed(score - HIGHEST) ^ 1 << 63 }
}

/// The middle of the cell that a score means.
pub(crate) fn place_of(score: f64) -> Place {
    let Borders { west, east, south, north } = Cell { bits: bits_of(score), step: BITS }.borders();
    Place {
        longitude: ((west + east) / 2.0).clamp(-LONGITUDE_MAX, LONGITUDE_MAX),
        latitude: ((south + north) / 2.0).clamp(-LATITUDE_MAX, LATITUDE_MAX),
    }
}

/// The usual geohash of 11 characters, whose latitudes go to the poles. The last one has no bits of its own.
pub(crate) fn text_of(place: Place) -> Vec<u8> {
    let bits = Cell::of(place, BITS, 90.0).bits;
    let letter = |at: u32| ALPHABET[(bits >> (2 * BITS - 5 * (at + 1)) & 31) as usize];
    (0..10).map(letter).chain([ALPHABET[0]]).collect()
}

fn radians(degrees: f64) -> f64 {
    degrees * (std::f64::consts::PI / 180.0)
}

fn degrees(radians: f64) -> f64 {
    radians / (std::f64::consts::PI / 180.0)
}

fn latitude_distance_m(one: f64, other: f64) -> f64 {
    EARTH_RADIUS_M * (radians(other) - radians(one)).abs()
}

/// The way along a great circle, by the haversine formula.
pub(crate) fn distance_m(one: Place, other: Place) -> f64 {
    let across = ((radians(other.longitude) - radians(one.longitude)) / 2.0).sin();
    if across == 0.0 {
        return latitude_distance_m(one.latitude, other.latitude);
    }
    let (from, to) = (radians(one.latitude), radians(other.latitude));
    let up = ((to - from) / 2.0).sin();
    let part = up * up + from.cos() * to.cos() * across * across;
    2.0 * EARTH_RADIUS_M * part.sqrt().asin()
}

/// What is searched, in a unit of so many metres.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
    Polygon { vertices: Vec<Place> },
}

/// The direction of the sum of the vertices, seen from the centre of the Earth. Valkey measures distances in a polygon from there.
pub(crate) fn centroid(vertices: &[Place]) -> Place {
    let sum =
        |part: fn(f64, f64) -> f64| vertices.iter().map(|vertex| part(radians(vertex.longitude), radians(vertex.latitude))).sum::<f64>();
    let (x, y, z) = (sum(|east, north| north.cos() * east.cos()), sum(|east, north| north.cos() * east.sin()), sum(|_, north| north.sin()));
    Place { longitude: degrees(y.atan2(x)), latitude: degrees(z.atan2((x * x + y * y).sqrt())) }
}

/// The even-odd rule: a ray from the place to the east crosses an odd number of edges. Edges are straight in longitude and latitude.
fn is_in_polygon(vertices: &[Place], place: Place) -> bool {
    let edges = vertices.iter().zip(vertices.last().into_iter().chain(vertices));
    let level = edges.filter(|(from, to)| (from.latitude > place.latitude) != (to.latitude > place.latitude));
    let crossings = level.map(|(from, to)| {
        from.longitude + (to.longitude - from.longitude) * (place.latitude - from.latitude) / (to.latitude - from.latitude)
    });
    crossings.filter(|longitude| *longitude > place.longitude).count() % 2 == 1
}

impl Borders {
    fn around(places: &[Place]) -> Borders {
        let none = Borders { west: LONGITUDE_MAX, east: -LONGITUDE_MAX, south: LATITUDE_MAX, north: -LATITUDE_MAX };
        places.iter().fold(none, |all, place| Borders {
            west: all.west.min(place.longitude),
            east: all.east.max(place.longitude),
            south: all.south.min(place.latitude),
            north: all.north.max(place.latitude),
        })
    }

    fn corners(self) -> [Place; 4] {
        let Borders { west, east, south, north } = self;
        [(west, south), (west, north), (east, south), (east, north)].map(|(longitude, latitude)| Place { longitude, latitude })
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Area {
    pub center: Place,
    pub shape: Shape,
    pub unit_m: f64,
}

impl Area {
    /// How far a place is from the centre; none: it lies outside.
    pub(crate) fn distance_m(&self, place: Place) -> Option<f64> {
        match self.shape {
            Shape::Circle { radius } => {
                let distance = distance_m(self.center, place);
                (distance <= radius * self.unit_m || distance.is_nan()).then_some(distance)
            }
            Shape::Box { width, height } => {
                let beside = Place { longitude: self.center.longitude, ..place };
                let is_out = latitude_distance_m(place.latitude, self.center.latitude) > height * self.unit_m / 2.0
                    || distance_m(place, beside) > width * self.unit_m / 2.0;
                (!is_out).then(|| distance_m(self.center, place))
            }
            Shape::Polygon { ref vertices } => is_in_polygon(vertices, place).then(|| distance_m(self.center, place)),
        }
    }

    /// A rectangle of the map around it.
    fn borders(&self) -> Borders {
        let (width, height) = match self.shape {
            Shape::Circle { radius } => (self.unit_m * radius, self.unit_m * radius),
            Shape::Box { width, height } => (self.unit_m * (width / 2.0), self.unit_m * (height / 2.0)),
            Shape::Polygon { ref vertices } => return Borders::around(vertices),
        };
        let Place { longitude, latitude } = self.center;
        let up = degrees(height / EARTH_RADIUS_M);
        // Meridians are closest together at the end that is nearer to a pole.
        let narrow = if latitude < 0.0 { latitude - up } else { latitude + up };
        let across = degrees(width / EARTH_RADIUS_M / radians(narrow).cos());
        Borders { west: longitude - across, east: longitude + across, south: latitude - up, north: latitude + up }
    }

    /// Bits of each coordinate with which a cell and those around it hold the area, mostly.
    fn step(&self) -> u32 {
        let mut radius_m = match self.shape {
            Shape::Circle { radius } => radius,
            Shape::Box { width, height } => ((width / 2.0) * (width / 2.0) + (height / 2.0) * (height / 2.0)).sqrt(),
            Shape::Polygon { .. } => self.borders().corners().into_iter().map(|corner| distance_m(self.center, corner)).fold(0.0, f64::max),
        } * self.unit_m;
        if radius_m == 0.0 {
            return BITS;
        }
        let mut step = 1_i32;
        while radius_m < MERCATOR_MAX_M {
            (radius_m, step) = (radius_m * 2.0, step + 1);
        }
        // Cells become narrow towards the poles.
        let latitude = self.center.latitude.abs();
        step -= 2 + i32::from(latitude > 66.0) + i32::from(latitude > 80.0);
        step.clamp(1, BITS as i32) as u32
    }

    /// The ranges of scores that hold all of it: the cell of the centre and those around it.
    pub(crate) fn scores(&self) -> Vec<(f64, f64)> {
        let (around, mut step) = (self.borders(), self.step());
        let mut middle = Cell::of(self.center, step, LATITUDE_MAX);
        let is_too_small = middle.beside(0, 1).borders().north < around.north
            || middle.beside(0, -1).borders().south > around.south
            || middle.beside(1, 0).borders().east < around.east
            || middle.beside(-1, 0).borders().west > around.west;
        if step > 1 && is_too_small {
            step -= 1;
            middle = Cell::of(self.center, step, LATITUDE_MAX);
        }
        let own = middle.borders();
        let is_wanted = |(east, north): (i32, i32)| {
            step < 2
                || !(north < 0 && own.south < around.south
                    || north > 0 && own.north > around.north
                    || east < 0 && own.west < around.west
                    || east > 0 && own.east > around.east)
        };
        let places = [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];
        let mut cells: Vec<Cell> = places.into_iter().filter(|place| is_wanted(*place)).map(|(e, n)| middle.beside(e, n)).collect();
        // Of a large area, both neighbours are the same cell.
        cells.dedup();
        if matches!(self.shape, Shape::Polygon { .. }) {
            // The centroid of a very wide polygon may lie outside its borders, or outside the map.
            let is_covered = around.corners().into_iter().all(|corner| cells.contains(&Cell::of(corner, step, LATITUDE_MAX)));
            let has_doubles = (1..cells.len()).any(|at| cells[..at].contains(&cells[at]));
            if !is_covered || has_doubles || step > 1 && around.east - around.west > LONGITUDE_MAX {
                return vec![(0.0, f64::INFINITY)];
            }
        }
        cells.into_iter().map(Cell::scores).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;

    #[test]
    fn scores_are_those_of_redis_and_mean_their_places() {
        let palermo = Place { longitude: 13.361_389, latitude: 38.115_556 };
        assert_eq!(score_of(palermo), 3_479_099_956_230_698.0);
        let decoded = place_of(score_of(palermo));
        assert_eq!((decoded.longitude, decoded.latitude), (13.361_389_338_970_184, 38.115_556_395_496_3));
        assert_eq!(text_of(decoded), b"sqc8b49rny0");
    }

    #[test]
    fn a_polygon_of_any_size_has_each_of_its_places_once() {
        let mut prng = Prng::new(4);
        let mut near = |center: Place, size: f64| Place {
            longitude: (center.longitude + (prng.unit() - 0.5) * size).clamp(-LONGITUDE_MAX, LONGITUDE_MAX),
            latitude: (center.latitude + (prng.unit() - 0.5) * size / 2.0).clamp(-LATITUDE_MAX, LATITUDE_MAX),
        };
        for round in 0..5_000 {
            let (middle, size) = (near(Place { longitude: 0.0, latitude: 0.0 }, 360.0), 720.0 / f64::from(1 << (round % 10)));
            let vertices: Vec<Place> = (0..5).map(|_| near(middle, size)).collect();
            let area = Area { center: centroid(&vertices), shape: Shape::Polygon { vertices }, unit_m: 1.0 };
            for score in (0..10).map(|_| score_of(near(middle, size))).filter(|score| area.distance_m(place_of(*score)).is_some()) {
                assert_eq!(area.scores().iter().filter(|(from, to)| (*from..*to).contains(&score)).count(), 1, "{area:?} {score}");
            }
        }
    }

    #[test]
    fn an_area_has_all_that_lies_in_it() {
        let mut prng = Prng::new(3);
        let mut any = |most: f64| (prng.unit() * 2.0 - 1.0) * most;
        for _ in 0..5_000 {
            let center = Place { longitude: any(170.0), latitude: any(75.0) };
            let size = any(1.0).abs().powi(4) * 500.0;
            let shape = if any(1.0) < 0.0 { Shape::Circle { radius: size } } else { Shape::Box { width: size, height: 2.0 * size } };
            let area = Area { center, shape, unit_m: 1000.0 };
            let near = Place { longitude: center.longitude + any(size / 100.0), latitude: center.latitude + any(size / 100.0) };
            if near.longitude.abs() > LONGITUDE_MAX || near.latitude.abs() > LATITUDE_MAX || area.distance_m(near).is_none() {
                continue;
            }
            let score = score_of(near);
            assert!(area.scores().iter().any(|(from, to)| (*from..*to).contains(&score)), "{area:?} {near:?}");
        }
    }
}
