//! LATENCY: the times of things that took longer than `latency-monitor-threshold`.

use ringkv_command::db::{Done, SYNTAX};
use ringkv_wire::resp::{Answer, Args};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;

/// Seconds of an event that are kept.
const KEPT_MAX: usize = 160;
const GRAPH_ROWS: u64 = 4;
const GRAPH_COLUMNS: usize = 80;
/// What events mean, and what helps.
const EVENTS: [(&str, &str); 5] = [
    ("command", "Commands that may be slow kept their core busy. SLOWLOG GET names them."),
    ("fast-command", "Commands that should be fast were slow: the machine is busy, or their keys or values are very large."),
    ("aof-fsync-always", "Writes waited for the disk. A faster disk helps, or --redis-durability interval."),
    ("eviction-cycle", "Making room in a database at its limit took long. A larger limit, or smaller writes, help."),
    ("expire-cycle", "Clients were told of many keys that had expired at once."),
];

/// Something took this long.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub event: &'static str,
    pub at_s: u64,
    pub ms: u64,
}

#[derive(Default)]
struct Series {
    /// When, and how long: the longest of each second.
    kept: VecDeque<(u64, u64)>,
    longest_ms: u64,
}

/// The events, on the core that keeps them.
#[derive(Default)]
pub(crate) struct Latency {
    series: RefCell<BTreeMap<&'static str, Series>>,
}

impl Latency {
    pub(crate) fn add(&self, span: Span) {
        let mut all = self.series.borrow_mut();
        let series = all.entry(span.event).or_default();
        series.longest_ms = series.longest_ms.max(span.ms);
        match series.kept.back_mut() {
            Some((at_s, ms)) if *at_s == span.at_s => *ms = span.ms.max(*ms),
            _ => series.kept.push_back((span.at_s, span.ms)),
        }
        if series.kept.len() > KEPT_MAX {
            series.kept.pop_front();
        }
    }

    /// Those words of LATENCY that are about events. `threshold_ms`: from where on they are noted; 0: not at all.
    pub(crate) fn command(&self, args: Args<'_>, now_s: u64, threshold_ms: u64, answer: &mut Answer<'_>) -> Done {
        let mut all = self.series.borrow_mut();
        let named = |name: &str| args.from(2).iter().any(|asked| asked == name.as_bytes());
        match () {
            () if args.is(1, "latest") => {
                answer.array(all.len());
                for (name, series) in all.iter() {
                    let (at_s, ms) = series.kept.back().copied().unwrap_or_default();
                    answer.array(4);
                    answer.bulk(name.as_bytes());
                    [at_s, ms, series.longest_ms].into_iter().for_each(|number| answer.int(number as i64));
                }
            }
            () if args.is(1, "history") => {
                let found = all.iter().find(|(name, _)| named(name)).map(|(_, series)| &series.kept);
                answer.array(found.map_or(0, VecDeque::len));
                for (at_s, ms) in found.into_iter().flatten() {
                    answer.array(2);
                    answer.int(*at_s as i64);
                    answer.int(*ms as i64);
                }
            }
            () if args.is(1, "reset") => {
                let before = all.len();
                all.retain(|name, _| args.len() > 2 && !named(name));
                answer.count(before - all.len());
            }
            () if args.is(1, "graph") => {
                let found = all.iter().find(|(name, _)| named(name));
                let (name, series) = found.ok_or_else(|| format!("ERR No samples available for event '{}'", args[2].escape_ascii()))?;
                answer.text(&graph(name, series, now_s));
            }
            () if args.is(1, "doctor") => answer.text(&report(&all, threshold_ms)),
            () => return Err(SYNTAX.into()),
        }
        Ok(())
    }
}

fn report(all: &BTreeMap<&'static str, Series>, threshold_ms: u64) -> String {
    if threshold_ms == 0 {
        return "Nothing is watched: latency-monitor-threshold is 0. Set it to the milliseconds from which on you want to know, as in\n\
                CONFIG SET latency-monitor-threshold 100\n"
            .to_owned();
    }
    if all.is_empty() {
        return format!("Nothing took {} ms or more.\n", threshold_ms);
    }
    let mut text = String::new();
    for (name, series) in all {
        let (count, sum) = (series.kept.len(), series.kept.iter().map(|(_, ms)| ms).sum::<u64>());
        let about = EVENTS.iter().find(|(known, _)| known == name).map_or("", |(_, about)| about);
        _ = writeln!(
            text,
            "{name}: slow in {count} of the seconds watched, {} ms on average, {} ms at worst.\n  {about}",
            sum / count.max(1) as u64,
            series.longest_ms
        );
    }
    text
}

/// The latest times as columns, with how long ago each was below them.
fn graph(name: &str, series: &Series, now_s: u64) -> String {
    let shown = series.kept.len().min(GRAPH_COLUMNS);
    let kept: Vec<(u64, u64)> = series.kept.iter().skip(series.kept.len() - shown).copied().collect();
    let (high, low) = (kept.iter().map(|(_, ms)| *ms).max().unwrap_or(0), kept.iter().map(|(_, ms)| *ms).min().unwrap_or(0));
    let mut text =
        format!("{name} - high {high} ms, low {low} ms (all time high {} ms)\n{}\n", series.longest_ms, "-".repeat(GRAPH_COLUMNS));
    for row in (1..=GRAPH_ROWS).rev() {
        let line: String = kept.iter().map(|(_, ms)| if ms * GRAPH_ROWS >= row * high.max(1) { '#' } else { ' ' }).collect();
        text.extend([line.trim_end(), "\n"]);
    }
    let ages: Vec<String> = kept.iter().map(|(at_s, _)| age(now_s.saturating_sub(*at_s))).collect();
    for row in 0..ages.iter().map(String::len).max().unwrap_or(0) {
        let line: String = ages.iter().map(|age| age.chars().nth(row).unwrap_or(' ')).collect();
        text.extend(["\n", line.trim_end()]);
    }
    text + "\n"
}

fn age(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m", seconds / 60),
        3600..86_400 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_wire::resp::OwnedArgs;

    #[test]
    fn the_longest_time_of_each_second_is_kept() {
        let latency = Latency::default();
        for (at_s, ms) in [(1, 10), (1, 30), (1, 20), (2, 15)].into_iter().chain((3..200).map(|at_s| (at_s, 10))) {
            latency.add(Span { event: "command", at_s, ms });
        }
        let ask = |line: &str| {
            let (mut args, mut out) = (OwnedArgs::default(), Vec::new());
            line.split(' ').for_each(|word| args.push(word.as_bytes()));
            latency.command(args.args(), 200, 10, &mut Answer { out: &mut out, is_resp3: false }).map(|()| String::from_utf8(out).unwrap())
        };
        assert_eq!(ask("latency latest").unwrap(), "*1\r\n*4\r\n$7\r\ncommand\r\n:199\r\n:10\r\n:30\r\n");
        assert!(ask("latency history command").unwrap().starts_with("*160\r\n*2\r\n:40\r\n:10\r\n"));
        assert_eq!(ask("latency history other").unwrap(), "*0\r\n");
        assert!(ask("latency graph command").unwrap().contains("high 10 ms, low 10 ms (all time high 30 ms)"));
        assert!(ask("latency graph other").is_err() && ask("latency doctor").unwrap().contains("SLOWLOG GET"));
        assert_eq!((ask("latency reset other").unwrap(), ask("latency reset").unwrap()), (":0\r\n".to_owned(), ":1\r\n".to_owned()));
    }
}
