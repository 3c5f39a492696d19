//! Describes a run and its machine for the report.

use crate::chart::short;
use crate::data_type::DataType;
use crate::draw::Shape;
use crate::evidence::Premises;
use crate::options::Options;
use crate::plan::KINDS;

/// The flags that name keys, unless they are the defaults.
pub fn naming(options: &Options) -> String {
    let prefix = options.key_prefix.as_ref().map(|prefix| format!("--key-prefix {prefix}"));
    let data_type = format!("--type {} --elements {}", options.data_type.name(), options.elements());
    prefix.into_iter().chain((options.data_type != DataType::String).then_some(data_type)).collect::<Vec<_>>().join(" ")
}

/// What a fill writes.
pub fn data_set(options: &Options) -> String {
    let Options { keys, key_size, value, namespace, .. } = options;
    let parts = [
        format!("{keys} keys of {key_size} bytes, values of {value} bytes, namespace {namespace}"),
        naming(options),
        options.ttl.map_or(String::new(), |ms| format!("time to live {ms} ms")),
    ];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(", ")
}

/// What all shares of a run have in common.
pub fn workload(options: &Options) -> String {
    let kinds = KINDS.iter().zip(options.mix.weights).filter(|(_, weight)| *weight > 0);
    let mix: Vec<String> = kinds.map(|(kind, weight)| format!("{kind}={weight}")).collect();
    let level = options.level.map_or(String::new(), |levels| format!(", level {levels}"));
    format!("{}, {}, {}{level}", mix.join(","), format!("{:?}", options.dist).to_lowercase(), data_set(options))
}

pub fn premises(options: &Options) -> Premises {
    /// With more absent keys than about half, a run measures an empty store.
    const ABSENT_MAX: f64 = 0.5;
    const MARGIN: f64 = 0.05;
    let [_, puts, dels, rmws] = options.mix.weights.map(f64::from);
    let absent_share_max = match options.ttl {
        None if dels == 0.0 => 0.0,
        None if options.data_type != DataType::List => ABSENT_MAX.min(dels / (dels + puts + rmws)) + MARGIN,
        _ => ABSENT_MAX + MARGIN,
    };
    let is_uniform = options.dist == Shape::Uniform && options.data_type == DataType::String && absent_share_max == 0.0 && !options.incr;
    let uniform_bytes = if is_uniform { (options.keys as f64 * options.value.bytes_min as f64).min(1e16) } else { 0.0 };
    Premises { absent_share_max, uniform_bytes, has_counters: options.incr }
}

/// The rest of what was asked for.
pub fn rows(options: &Options, seed: u64) -> Vec<(String, String)> {
    let load = match (options.find_p99_us, options.rate) {
        (Some(bound), _) => format!("open loop, search for p99 ≤ {bound} µs"),
        (None, Some(rate)) => format!("open loop, {}/s", short(rate)),
        (None, None) if options.fill => "fill: every key once".to_owned(),
        (None, None) => "closed loop".to_owned(),
    };
    let line = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect::<Vec<_>>().join(" ");
    [("load", load), ("seed", seed.to_string()), ("command line", line)].map(|(name, text)| (name.to_owned(), text)).into()
}

fn read(path: &str) -> String {
    std::fs::read_to_string(path).map_or("unknown".to_owned(), |text| text.trim().to_owned())
}

pub fn host() -> String {
    read("/proc/sys/kernel/hostname")
}

pub fn machine() -> String {
    let field = |path: &str, name: &str| {
        let text = read(path);
        text.lines().find_map(|line| line.strip_prefix(name)?.split_once(':')).map_or("unknown", |(_, value)| value.trim()).to_owned()
    };
    format!(
        "{}, {} cores for this process, memory {}, kernel {}, clock {}, loadgen {}",
        field("/proc/cpuinfo", "model name"),
        std::thread::available_parallelism().map_or(0, usize::from),
        field("/proc/meminfo", "MemTotal"),
        read("/proc/sys/kernel/osrelease"),
        read("/sys/devices/system/clocksource/clocksource0/current_clocksource"),
        env!("CARGO_PKG_VERSION")
    )
}
