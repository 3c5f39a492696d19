//! Makes one report of the results of several generators. Counts and histograms add up, so nothing is averaged.

use crate::availability::SLOT_NS;
use crate::options::{Bounds, MergeOptions};
use crate::report::{Point, Report};
use crate::saved;
use std::path::PathBuf;

/// # Errors
/// A sentence that names the file which is unreadable or does not fit.
pub fn merge_files(options: &MergeOptions) -> Result<Report, String> {
    let merged = |paths: &[PathBuf], bounds| {
        let parts = paths.iter().map(|path| Ok((path.display().to_string(), saved::read(path)?)));
        merge(parts.collect::<Result<_, String>>()?).map(|report| Report { bounds, ..report })
    };
    let in_outage = Bounds { min_rate: None, max_p99_us: None, ..options.bounds };
    let outage = if options.outage.is_empty() { None } else { Some(Box::new(merged(&options.outage, in_outage)?)) };
    Ok(Report { outage, title: options.outputs.title.clone(), ..merged(&options.files, options.bounds)? })
}

/// Each part comes with the name of its file.
pub(crate) fn merge(mut parts: Vec<(String, Report)>) -> Result<Report, String> {
    parts.sort_by_key(|(_, part)| part.started_unix_ms);
    let mut parts = parts.into_iter();
    let (_, mut sum) = parts.next().ok_or("there is nothing to merge")?;
    for (name, mut part) in parts {
        check_fit(&sum, &part).map_err(|why| format!("{name}: {why}"))?;
        let later_ms = part.started_unix_ms - sum.started_unix_ms;
        part.tally.availability.delay(later_ms.saturating_mul(1_000_000));
        sum.tally.merge(&part.tally);
        sum.log.merge(&part.log, later_ms.saturating_add(500) / 1000);
        sum.seconds = sum.seconds.max(later_ms as f64 / 1e3 + part.warmup_s + part.seconds - sum.warmup_s);
        sum.rate_wanted = sum.rate_wanted.zip(part.rate_wanted).map(|(sum, part)| sum + part);
        sum.premises.absent_share_max = sum.premises.absent_share_max.max(part.premises.absent_share_max);
        sum.conns += part.conns;
        sum.threads += part.threads;
        sum.spun |= part.spun;
        sum.died = sum.died.or(part.died);
        sum.generators.extend(part.generators);
    }
    sum.generators.sort_by_key(|generator| generator.share.number);
    let seeds = sum.seeds();
    sum.settings.iter_mut().filter(|(name, _)| name == "seed" && !seeds.is_empty()).for_each(|(_, text)| text.clone_from(&seeds));
    Ok(Report { is_merged: true, course: course(&sum), ..sum })
}

fn check_fit(sum: &Report, part: &Report) -> Result<(), String> {
    if (part.phase, part.rate_wanted.is_some()) != (sum.phase, sum.rate_wanted.is_some()) {
        return Err("fills, open loops and closed loops cannot be merged with each other".into());
    }
    if part.evidence().zip(sum.evidence()).is_some_and(|(new, known)| new.cluster != known.cluster) {
        return Err("its load went to another cluster".into());
    }
    for (new, known) in part.generators.iter().flat_map(|new| sum.generators.iter().map(move |known| (new, known))) {
        let is_shared = new.share.count > 1;
        if (new.run, new.counted_unix_ms) == (known.run, known.counted_unix_ms) || is_shared && new.share == known.share {
            return Err(format!("the result of share {} is given twice", new.share));
        }
        if new.share.count != known.share.count {
            return Err(format!("the shares {} and {} belong to different runs", new.share, known.share));
        }
        if is_shared && part.workload != sum.workload {
            return Err(format!("its workload ({}) differs from that of the other shares ({})", part.workload, sum.workload));
        }
    }
    Ok(())
}

/// A point for each interval of the log that lies in the counted time.
fn course(report: &Report) -> Vec<Point> {
    let (width_s, slots_a_second) = (report.log.interval_s(), 1_000_000_000 / SLOT_NS);
    let point = |second: u64| {
        let latencies = report.log.interval(second);
        let slots = report.tally.availability.slots.iter().skip((second * slots_a_second) as usize);
        Point {
            at_s: second as f64,
            rate: latencies.count() as f64 / width_s as f64,
            errors: slots.take((width_s * slots_a_second) as usize).flat_map(|slot| slot.errors.values()).sum(),
            p50_us: latencies.quantile_us(0.5),
            p99_us: latencies.quantile_us(0.99),
            p999_us: latencies.quantile_us(0.999),
            max_us: latencies.max_us(),
        }
    };
    let is_counted = |second: &u64| *second as f64 >= report.warmup_s && (second + width_s) as f64 <= report.warmup_s + report.seconds;
    (0..crate::interval_log::INTERVALS_MAX).map(|interval| interval * width_s).filter(is_counted).map(point).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generator::Generator;
    use crate::histogram::Latencies;
    use crate::share::Share;
    use ringkv::base::prng::Prng;

    /// The result of one of four generators, as its file gives it back.
    fn part(number: u64, samples: &[u64]) -> (String, Report) {
        let share = Share { number, count: 4 };
        let generators = vec![Generator { share, run: number as u32, counted_unix_ms: (0, 2000), ..Generator::default() }];
        let mut report = Report { phase: "load", seconds: 2.0, rate_wanted: Some(10.0), generators, ..Report::default() };
        for (second, samples) in (0..).zip(samples.chunks(samples.len().div_ceil(2))) {
            let mut latencies = Latencies::default();
            samples.iter().for_each(|ns| latencies.record(*ns));
            report.log.add(second, 0, latencies.pack());
        }
        report.tally.ops[0].latencies = report.log.total(0);
        report.tally.nodes.insert("a:1".into(), report.tally.ops[0].clone());
        report.tally.availability.error(0, 1_500_000_000, "unavailable");
        (number.to_string(), saved::parse(&report.json()).unwrap())
    }

    #[test]
    fn merged_percentiles_are_those_of_all_samples() {
        let mut random = Prng::new(1);
        let samples = [(9000, 1e5), (3000, 4e5), (500, 2e7), (20_000, 5e4)]
            .map(|(count, mean_ns)| (0..count).map(|_| random.exponential(mean_ns) as u64).collect::<Vec<_>>());
        let merged = merge((1..).zip(&samples).map(|(number, samples)| part(number, samples)).collect()).unwrap();
        let mut all = samples.concat();
        all.sort_unstable();
        for latencies in [&merged.tally.ops[0].latencies, &merged.log.total(0), &merged.tally.nodes["a:1"].latencies] {
            assert_eq!(latencies.count(), all.len() as u64);
            for share in [0.5, 0.99, 0.999] {
                let exact_ns = all[(share * all.len() as f64).ceil() as usize - 1] as f64;
                assert!((latencies.quantile_us(share) * 1e3 / exact_ns - 1.0).abs() < 0.001, "{share}");
            }
        }
        assert_eq!((merged.rate_wanted, merged.course[1].errors, crate::verdict::gaps(&merged)), (Some(40.0), 4, None));
    }

    #[test]
    fn results_of_other_runs_are_refused() {
        let refusal = |change: fn(&mut Report)| {
            let mut other = part(2, &[1]);
            change(&mut other.1);
            merge(vec![part(1, &[1]), other]).err().unwrap()
        };
        assert!(refusal(|report| report.generators[0].share.number = 1).contains("twice"));
        assert!(refusal(|report| report.generators[0].share.count = 2).contains("different runs"));
        assert!(refusal(|report| report.workload = "other".into()).contains("workload"));
        assert!(refusal(|report| report.phase = "fill").contains("fills"));
    }
}
