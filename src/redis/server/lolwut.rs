//! LOLWUT: a ring with keys on it. Each time others.

use ringkv_base::prng::Prng;
use ringkv_command::REDIS_VERSION;
use ringkv_command::db::{Done, NOT_INTEGER};
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Answer, Args};
use std::f64::consts::TAU;

const COLUMNS: i64 = 66;
const COLUMNS_MAX: i64 = 160;
const KEYS: u64 = 40;
/// Signs of the nodes that share the ring.
const NODES: [char; 4] = ['o', '+', '*', 'x'];

/// `LOLWUT [VERSION n] [columns] [nodes]`. There is one picture, whatever the version.
pub(crate) fn draw(args: Args<'_>, seed: u64, answer: &mut Answer<'_>) -> Done {
    let rest = if args.is(1, "version") && args.len() > 2 { args.from(2) } else { args };
    let number = |at: usize| rest.get(at).map(|text| parse_i64(text).ok_or(NOT_INTEGER)).transpose();
    if args.is(1, "version") {
        parse_i64(args.get(2).unwrap_or_default()).ok_or(NOT_INTEGER)?;
    }
    let columns = number(1)?.unwrap_or(COLUMNS).clamp(20, COLUMNS_MAX) as usize;
    let nodes = number(2)?.unwrap_or(3).clamp(1, NODES.len() as i64) as usize;
    answer.text(&format!("{}\nRedis ver. {REDIS_VERSION}\n", ring(columns, nodes, seed)));
    Ok(())
}

fn ring(columns: usize, nodes: usize, seed: u64) -> String {
    // Letters are twice as high as wide.
    let (rows, mut random) = (columns / 2, Prng::new(seed));
    let mut picture = vec![vec![' '; columns]; rows];
    let mut put = |angle: f64, radius: f64, sign: char| {
        let place = |part: f64, size: usize| ((1.0 + radius * part) / 2.0 * (size - 1) as f64).round() as usize;
        picture[place(angle.sin(), rows)][place(angle.cos(), columns)] = sign;
    };
    (0..6 * columns).for_each(|at| put(TAU * at as f64 / (6 * columns) as f64, 0.8, '.'));
    for _ in 0..KEYS {
        let part = random.unit();
        let sign = NODES[(part * nodes as f64) as usize % nodes];
        put(TAU * part, 0.8 + random.below(5) as f64 * 0.05, sign);
    }
    picture.iter().map(|row| row.iter().collect::<String>().trim_end().to_owned() + "\n").collect()
}
