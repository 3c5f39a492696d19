//! Places: members of a sorted set whose scores say where they are.

use crate::db::slices::{each, mapped, sorted};
use crate::db::{CommandError, Db, Done, SYNTAX};
use crate::effects::ELEMENTS_OF_EFFECT;
use crate::sorted_sets::geohash::{Area, LATITUDE_MAX, LONGITUDE_MAX, Place, Shape, centroid, distance_m, place_of, score_of, text_of};
use crate::sorted_sets::{Rules, add_scored, float, store};
use crate::storage::collection::SortedSet;
use crate::strings::integer;
use ringkv_feed::change::Found::Unread;
use ringkv_wire::number::{parse_f64, parse_i64};
use ringkv_wire::resp::{Answer, Args};

const NOT_DECODED: &str = "ERR could not decode requested zset member";
/// One place is tested against all edges of a polygon without a pause.
const VERTICES_MAX: usize = 65_536;
/// Testing so many edges costs as much as a lookup.
const EDGES_OF_LOOKUP: usize = 256;

fn place(longitude: &[u8], latitude: &[u8]) -> Result<Place, CommandError> {
    let (longitude, latitude) = (float(longitude)?, float(latitude)?);
    if longitude.abs() > LONGITUDE_MAX || latitude.abs() > LATITUDE_MAX {
        return Err(format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}").into());
    }
    Ok(Place { longitude, latitude })
}

/// Metres of a unit.
fn unit_m(text: &[u8]) -> Result<f64, CommandError> {
    let all = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    let named = all.into_iter().find(|(name, _)| text.eq_ignore_ascii_case(name.as_bytes()));
    named.map(|(_, metres)| metres).ok_or_else(|| "ERR unsupported unit provided. please use M, KM, FT, MI".into())
}

pub(crate) fn geoadd(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (mut rules, mut first) = (Rules::default(), 2);
    loop {
        match () {
            () if args.is(first, "nx") => rules.only_new = true,
            () if args.is(first, "xx") => rules.only_old = true,
            () if args.is(first, "ch") => rules.counts_changes = true,
            () => break,
        }
        first += 1;
    }
    if !(args.len() - first).is_multiple_of(3) || rules.only_new && rules.only_old || first == args.len() {
        return Err(SYNTAX.into());
    }
    let mut places = Vec::new();
    for at in (first..args.len()).step_by(3) {
        places.push((score_of(place(&args[at], &args[at + 1])?), &args[at + 2]));
    }
    add_scored(db, &args[1], &places, out, &rules)
}

/// Four decimals, as Redis rounds a distance.
fn put_distance(out: &mut Answer<'_>, distance: f64) {
    let scaled = (distance * 10_000.0).round_ties_even() as i64;
    let (sign, scaled) = (if scaled < 0 { "-" } else { "" }, scaled.unsigned_abs());
    out.bulk(format!("{sign}{}.{:04}", scaled / 10_000, scaled % 10_000).as_bytes());
}

fn put_place(out: &mut Answer<'_>, place: Place) {
    out.array(2);
    for degrees in [place.longitude, place.latitude] {
        let text = format!("{degrees:.17}");
        out.decimal(match text.trim_end_matches('0').trim_end_matches('.') {
            "-0" => "0",
            short => short,
        });
    }
}

/// Shows the score of each member that the command names; none: there is no such member.
fn each_score(db: &mut Db<'_>, args: Args<'_>, mut show: impl FnMut(Option<f64>)) -> Done {
    let set = SortedSet::open(db, &args[1])?;
    for member in args.from(2).iter() {
        show(set.as_ref().map(|(set, _)| set.score(db, member)).transpose()?.flatten());
    }
    Ok(())
}

pub(crate) fn geohash(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    out.array(args.len() - 2);
    each_score(db, args, |score| out.bulk_or_null(score.map(|score| text_of(place_of(score))).as_deref()))
}

pub(crate) fn geopos(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    out.array(args.len() - 2);
    each_score(db, args, |score| match score {
        Some(score) => put_place(out, place_of(score)),
        None => out.null_array(),
    })
}

pub(crate) fn geodist(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    if args.len() > 5 {
        return Err(SYNTAX.into());
    }
    let unit_m = args.get(4).map_or(Ok(1.0), unit_m)?;
    let mut places = Vec::new();
    each_score(db, args.first(4), |score| places.extend(score.map(place_of)))?;
    match places[..] {
        [one, other] => put_distance(out, distance_m(one, other) / unit_m),
        _ => out.null(),
    }
    Ok(())
}

/// Which of the searching commands it is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// GEORADIUS, around a place.
    Radius,
    /// GEORADIUSBYMEMBER.
    ByMember,
    Search,
    SearchStore,
}

#[derive(Default)]
struct Question<'a> {
    center: Option<Place>,
    /// A member was named, whether there is one or not.
    has_member: bool,
    shape: Option<(Shape, f64)>,
    with_distance: bool,
    with_hash: bool,
    with_place: bool,
    /// The nearest first, or the farthest.
    order: Option<bool>,
    count: u64,
    /// Any will do, and the search ends with the last one that is wanted.
    is_any: bool,
    /// Where it is stored, and whether the distances are the scores.
    store: Option<&'a [u8]>,
    stores_distance: bool,
}

/// The place of a member; none: there is no set.
fn center(db: &mut Db<'_>, set: Option<&SortedSet>, member: &[u8]) -> Result<Option<Place>, CommandError> {
    let Some(set) = set else { return Ok(None) };
    let score = set.score(db, member)?.ok_or(NOT_DECODED)?;
    Ok(Some(place_of(score)))
}

fn size(text: &[u8], why: &'static str) -> Result<f64, CommandError> {
    parse_f64(text).ok_or_else(|| why.into())
}

fn circle(args: Args<'_>, at: usize) -> Result<(Shape, f64), CommandError> {
    let radius = size(&args[at], "ERR need numeric radius")?;
    if radius < 0.0 {
        return Err("ERR radius cannot be negative".into());
    }
    Ok((Shape::Circle { radius }, unit_m(&args[at + 1])?))
}

fn rectangle(args: Args<'_>, at: usize) -> Result<(Shape, f64), CommandError> {
    let (width, height) = (size(&args[at], "ERR need numeric width")?, size(&args[at + 1], "ERR need numeric height")?);
    if width < 0.0 || height < 0.0 {
        return Err("ERR height or width cannot be negative".into());
    }
    Ok((Shape::Box { width, height }, unit_m(&args[at + 2])?))
}

/// The vertices behind their count, which stands at `at`.
fn vertices(db: &mut Db<'_>, args: Args<'_>, at: usize) -> Result<Vec<Place>, CommandError> {
    let count = parse_i64(&args[at]).and_then(|count| i32::try_from(count).ok()).ok_or("ERR invalid number of vertices")?;
    let (count, words) = (count.max(0) as usize, args.from(at + 1));
    if !(3..=words.len() / 2).contains(&count) {
        return Err("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices".into());
    }
    if count > VERTICES_MAX {
        return Err(format!("ERR a polygon has at most {VERTICES_MAX} vertices").into());
    }
    mapped(db, 0..count, |vertex| place(&words[2 * vertex], &words[2 * vertex + 1]))?.into_iter().collect()
}

impl<'a> Question<'a> {
    fn parse(db: &mut Db<'_>, set: Option<&SortedSet>, args: Args<'a>, form: Form, only_reads: bool) -> Result<Question<'a>, CommandError> {
        let mut asked = Question::default();
        let mut at = match form {
            Form::Radius => {
                asked.center = Some(place(&args[2], &args[3])?);
                asked.shape = Some(circle(args, 4)?);
                6
            }
            Form::ByMember => {
                asked.center = center(db, set, &args[2])?;
                // Without a set, nobody looks at the rest.
                asked.shape = if set.is_some() { Some(circle(args, 3)?) } else { None };
                5
            }
            Form::Search => 2,
            Form::SearchStore => {
                asked.store = args.get(1);
                3
            }
        };
        while at < args.len() {
            at = match asked.option(args, at)? {
                Some(next) => next,
                None if matches!(form, Form::Search | Form::SearchStore) => asked.search_option(db, set, args, at, form)?,
                None => asked.store_option(args, at, only_reads)?,
            };
        }
        asked.check(args, form)?;
        Ok(asked)
    }

    /// An option of all forms, and where the next one stands.
    fn option(&mut self, args: Args<'a>, at: usize) -> Result<Option<usize>, CommandError> {
        match () {
            () if args.is(at, "withdist") => self.with_distance = true,
            () if args.is(at, "withhash") => self.with_hash = true,
            () if args.is(at, "withcoord") => self.with_place = true,
            () if args.is(at, "any") => self.is_any = true,
            () if args.is(at, "asc") => self.order = Some(true),
            () if args.is(at, "desc") => self.order = Some(false),
            () if args.is(at, "count") && at + 1 < args.len() => {
                let count = integer(&args[at + 1])?;
                self.count = u64::try_from(count).ok().filter(|count| *count > 0).ok_or("ERR COUNT must be > 0")?;
                return Ok(Some(at + 2));
            }
            () => return Ok(None),
        }
        Ok(Some(at + 1))
    }

    fn search_option(
        &mut self,
        db: &mut Db<'_>,
        set: Option<&SortedSet>,
        args: Args<'a>,
        at: usize,
        form: Form,
    ) -> Result<usize, CommandError> {
        let has = |words: usize| at + words < args.len();
        let is_around = self.center.is_some() && !self.has_member;
        let is_polygon = matches!(self.shape, Some((Shape::Polygon { .. }, _)));
        let has_no_area = self.shape.is_none() && self.center.is_none() && !self.has_member;
        match () {
            () if args.is(at, "storedist") && form == Form::SearchStore => {
                self.stores_distance = true;
                Ok(at + 1)
            }
            () if args.is(at, "bypolygon") && has(2) && (has_no_area || is_polygon) => {
                let vertices = vertices(db, args, at + 1)?;
                let next = at + 2 + 2 * vertices.len();
                (self.center, self.shape) = (Some(centroid(&vertices)), Some((Shape::Polygon { vertices }, 1.0)));
                Ok(next)
            }
            () if is_polygon => Err(SYNTAX.into()),
            () if args.is(at, "frommember") && has(1) && !is_around => {
                (self.center, self.has_member) = (center(db, set, &args[at + 1])?, true);
                Ok(at + 2)
            }
            () if args.is(at, "fromlonlat") && has(2) && !self.has_member => {
                self.center = Some(place(&args[at + 1], &args[at + 2])?);
                Ok(at + 3)
            }
            () if args.is(at, "byradius") && has(2) && !matches!(self.shape, Some((Shape::Box { .. }, _))) => {
                self.shape = Some(circle(args, at + 1)?);
                Ok(at + 3)
            }
            () if args.is(at, "bybox") && has(3) && !matches!(self.shape, Some((Shape::Circle { .. }, _))) => {
                self.shape = Some(rectangle(args, at + 1)?);
                Ok(at + 4)
            }
            () => Err(SYNTAX.into()),
        }
    }

    fn store_option(&mut self, args: Args<'a>, at: usize, only_reads: bool) -> Result<usize, CommandError> {
        let stores_distance = args.is(at, "storedist");
        if only_reads || !(stores_distance || args.is(at, "store")) || at + 1 == args.len() {
            return Err(SYNTAX.into());
        }
        (self.store, self.stores_distance) = (args.get(at + 1), stores_distance);
        Ok(at + 2)
    }

    fn check(&self, args: Args<'_>, form: Form) -> Done {
        let is_search = matches!(form, Form::Search | Form::SearchStore);
        let name = String::from_utf8_lossy(&args[0]);
        if self.store.is_some() && (self.with_distance || self.with_hash || self.with_place) {
            let what = if form == Form::SearchStore { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            return Err(format!("ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options").into());
        }
        if is_search && !self.has_member && self.center.is_none() {
            return Err(format!("ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}").into());
        }
        if is_search && self.shape.is_none() {
            return Err(format!("ERR exactly one of BYRADIUS and BYBOX can be specified for {name}").into());
        }
        if self.is_any && self.count == 0 {
            return Err("ERR the ANY argument requires COUNT argument".into());
        }
        Ok(())
    }
}

struct Found {
    /// Members at the same distance stay in the order in which they were found.
    at: usize,
    member: Vec<u8>,
    score: f64,
    place: Place,
    distance_m: f64,
}

/// Members within an area, up to `most`.
fn search(db: &mut Db<'_>, set: &SortedSet, area: &Area, most: u64) -> Result<Vec<Found>, CommandError> {
    let (mut found, mut quota) = (Vec::new(), db.quota());
    let edges = if let Shape::Polygon { vertices } = &area.shape { vertices.len() } else { 0 };
    for (from, to) in area.scores() {
        let (mut rank, mut has_more) = (set.rank(db, from, b"")?, true);
        while std::mem::take(&mut has_more) && (found.len() as u64) < most {
            let mut tested = 0;
            set.walk(db, rank, false, &mut |member, score| {
                if score >= to {
                    return Ok(false);
                }
                let place = place_of(score);
                if let Some(distance_m) = area.distance_m(place) {
                    quota.hold(member.len() + size_of::<Found>())?;
                    found.push(Found { at: found.len(), member: member.to_vec(), score, place, distance_m });
                }
                (rank, tested) = (rank + 1, tested + edges);
                // The walk stops now and then to pay for the edges, so that other clients are served.
                has_more = tested >= VERTICES_MAX;
                Ok(!has_more && (found.len() as u64) < most)
            })?;
            db.work((tested / EDGES_OF_LOOKUP) as u32)?;
        }
    }
    Ok(found)
}

/// The feed gets the result of a search, because sines and cosines differ between machines in their last bit.
fn record_stored(db: &mut Db<'_>, key: &[u8], members: &[(Vec<u8>, f64)]) -> Done {
    if !db.is_recording() || !db.exists(key)? && members.is_empty() {
        return Ok(());
    }
    db.record_removal(key);
    for some in members.chunks(ELEMENTS_OF_EFFECT) {
        let scores = mapped(db, some.iter().collect::<Vec<_>>(), |(_, score)| score.to_string())?;
        db.record_at(b"ZADD", (key, Unread), some.iter().zip(&scores).flat_map(|((member, _), score)| [score.as_bytes(), member]));
    }
    Ok(())
}

fn run(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, form: Form, only_reads: bool) -> Done {
    let set = SortedSet::open(db, &args[if form == Form::SearchStore { 2 } else { 1 }])?.map(|(set, _)| set);
    let asked = Question::parse(db, set.as_ref(), args, form, only_reads)?;
    let (mut found, mut unit_m) = (Vec::new(), 1.0);
    if let (Some(set), Some(center), Some((shape, of_m))) = (&set, asked.center, asked.shape) {
        unit_m = of_m;
        let most = if asked.is_any { asked.count } else { u64::MAX };
        found = search(db, set, &Area { center, shape, unit_m }, most)?;
    }
    // The nearest ones, if only some are wanted and not just any.
    match asked.order.or((asked.count > 0 && !asked.is_any).then_some(true)) {
        Some(true) => found = sorted(db, found, |one, other| one.distance_m.total_cmp(&other.distance_m).then(one.at.cmp(&other.at)))?,
        Some(false) => found = sorted(db, found, |one, other| other.distance_m.total_cmp(&one.distance_m).then(one.at.cmp(&other.at)))?,
        None => {}
    }
    if asked.count > 0 {
        found.truncate(usize::try_from(asked.count).unwrap_or(usize::MAX));
    }
    if let Some(target) = asked.store {
        out.count(found.len());
        let members = mapped(db, found, |one| (one.member, if asked.stores_distance { one.distance_m / unit_m } else { one.score }))?;
        record_stored(db, target, &members)?;
        return store(db, target, members, if form == Form::SearchStore { "geosearchstore" } else { "georadiusstore" });
    }
    let parts = usize::from(asked.with_distance) + usize::from(asked.with_hash) + usize::from(asked.with_place);
    out.array(found.len());
    each(db, found, |one| {
        if parts > 0 {
            out.array(1 + parts);
        }
        out.bulk(&one.member);
        if asked.with_distance {
            put_distance(out, one.distance_m / unit_m);
        }
        if asked.with_hash {
            out.int(one.score as i64);
        }
        if asked.with_place {
            put_place(out, one.place);
        }
    })
}

pub(crate) fn georadius(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    run(db, args, out, Form::Radius, false)
}

pub(crate) fn georadius_ro(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    run(db, args, out, Form::Radius, true)
}

pub(crate) fn georadiusbymember(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    run(db, args, out, Form::ByMember, false)
}

pub(crate) fn georadiusbymember_ro(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    run(db, args, out, Form::ByMember, true)
}

pub(crate) fn geosearch(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    run(db, args, out, Form::Search, true)
}

pub(crate) fn geosearchstore(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    run(db, args, out, Form::SearchStore, false)
}
