//! How operators write sizes, durations, lists of CPUs, versions: text in, a value or one clause that says what is wrong with it out.

use super::{Backend, Durability, Founder, HostPort};
use ringkv_base::limits::{CORES_MAX, RFS, SEEDS_MAX};
use ringkv_base::record::Version;
use ringkv_io::{IpAddr, SocketAddr};
use ringkv_wire::command::Compression;
use serde::Deserialize;
use std::path::PathBuf;
use std::time::Duration;

/// A port that may be left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "PortText")]
pub(crate) enum Port {
    Off,
    Number(u16),
}

/// As a file has it: a number, or a word.
#[derive(Deserialize)]
#[serde(untagged)]
enum PortText {
    Number(u16),
    Word(String),
}

impl TryFrom<PortText> for Port {
    type Error = String;

    fn try_from(text: PortText) -> Result<Port, String> {
        match text {
            PortText::Number(number) => Ok(Port::Number(number)),
            PortText::Word(word) => word.parse(),
        }
    }
}

impl std::str::FromStr for Port {
    type Err = String;

    fn from_str(text: &str) -> Result<Port, String> {
        match text.trim().parse() {
            Ok(number) => Ok(Port::Number(number)),
            Err(_) if text.trim().eq_ignore_ascii_case("off") => Ok(Port::Off),
            Err(_) => Err(format!("`{text}` is neither a port nor off")),
        }
    }
}

/// An amount of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Size {
    Bytes(u64),
    /// Of what the host has; 1 to 100.
    Percent(u64),
}

/// `4096`, `256MiB`, `2G`, `1.5GiB`, `25%`. Units are powers of 1024, with or without `iB` or `B`, in either case.
pub(crate) fn size(text: &str) -> Result<Size, String> {
    let (number, unit) = split(text)?;
    let shift = match unit.to_ascii_lowercase().as_str() {
        "%" if number > 0.0 && number <= 100.0 && number.fract() == 0.0 => return Ok(Size::Percent(number as u64)),
        "" | "b" => 0,
        "k" | "kb" | "kib" => 10,
        "m" | "mb" | "mib" => 20,
        "g" | "gb" | "gib" => 30,
        "t" | "tb" | "tib" => 40,
        _ => return Err(format!("`{text}` is no size; write 256MiB, 2G or 25%")),
    };
    Ok(Size::Bytes((number * (1u64 << shift) as f64) as u64))
}

/// The limit of size of a namespace in bytes. It is 0 for `none`.
pub(crate) fn max_size(text: &str) -> Result<u64, String> {
    match size(text) {
        _ if text == "none" => Ok(0),
        Ok(Size::Bytes(bytes @ 1..)) if i64::try_from(bytes).is_ok() => Ok(bytes),
        _ => Err(format!("`{text}` is no size limit; write 512MiB, 10GiB or none")),
    }
}

/// A path in which a leading `~` is the home folder, also where no shell has seen it.
///
/// # Errors
/// `~name`, which only a shell knows; no `HOME`.
pub(crate) fn path(text: impl Into<PathBuf>) -> Result<PathBuf, String> {
    in_home(text.into(), std::env::var_os("HOME").filter(|home| !home.is_empty()).map(PathBuf::from))
}

fn in_home(path: PathBuf, home: Option<PathBuf>) -> Result<PathBuf, String> {
    let mut parts = path.components();
    let first = parts.next().map(|part| part.as_os_str().as_encoded_bytes().to_vec()).unwrap_or_default();
    match (&first[..], home) {
        (b"~", Some(home)) => Ok(home.join(parts.as_path())),
        (b"~", None) => Err(format!("`{}` needs HOME in the environment; write the whole path", path.display())),
        ([b'~', ..], _) => {
            Err(format!("`{}` means another user's home folder; write the whole path, or ./~ for a folder of that name", path.display()))
        }
        _ => Ok(path),
    }
}

/// `500ms`, `10s`, `5m`, `2h`, `7d`; a bare number is seconds. Never zero, at most a hundred years.
pub fn duration(text: &str) -> Result<Duration, String> {
    const YEARS_100_MS: f64 = 100.0 * 366.0 * 86_400_000.0;
    let (number, unit) = split(text)?;
    let unit_ms = match unit {
        "ms" => 1.0,
        "" | "s" => 1_000.0,
        "m" | "min" => 60_000.0,
        "h" => 3_600_000.0,
        "d" => 86_400_000.0,
        _ => return Err(format!("`{text}` is no duration; write 500ms, 10s, 5m, 2h or 7d")),
    };
    let ms = (number * unit_ms).round();
    if !(1.0..=YEARS_100_MS).contains(&ms) {
        return Err(format!("`{text}` lies outside 1 ms to 100 years"));
    }
    Ok(Duration::from_millis(ms as u64))
}

fn split(text: &str) -> Result<(f64, &str), String> {
    let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let number = text[..digits].parse().map_err(|_| format!("`{text}` does not begin with a number"))?;
    Ok((number, text[digits..].trim_start()))
}

/// `0`, `0,2-5`: CPU numbers, ascending in the result, none twice, at most `CORES_MAX`.
pub fn cores(text: &str) -> Result<Vec<usize>, String> {
    let mut cpus = Vec::new();
    for part in text.split(',') {
        let (from, to) = part.split_once('-').unwrap_or((part, part));
        let number =
            |word: &str| word.trim().parse::<u16>().map(usize::from).map_err(|_| format!("`{text}` is no list of CPUs; write 0 or 0,2-5"));
        let (from, to) = (number(from)?, number(to)?);
        if from > to {
            return Err(format!("the range {part} runs backwards"));
        }
        if to - from >= CORES_MAX || cpus.len() + (to - from) >= CORES_MAX {
            return Err(format!("`{text}` names more than {CORES_MAX} CPUs"));
        }
        cpus.extend(from..=to);
    }
    cpus.sort_unstable();
    match cpus.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(format!("CPU {} is named twice", pair[0])),
        None => Ok(cpus),
    }
}

/// `10.0.0.1:7400,[::1]:7400,db1.example.net:7400`: IP addresses or names with ports, none 0, none twice.
pub(crate) fn addresses(text: &str) -> Result<Vec<HostPort>, String> {
    let mut all = Vec::new();
    for part in text.split(',').map(str::trim) {
        let address = address(part)?;
        if all.contains(&address) {
            return Err(format!("{address} is named twice"));
        }
        all.push(address);
    }
    Ok(all)
}

fn address(text: &str) -> Result<HostPort, String> {
    let spelled = match text.strip_prefix("localhost:") {
        Some(port) => format!("{}:{port}", super::HOST_DEFAULT),
        None => text.to_owned(),
    };
    let numeric = spelled.parse::<SocketAddr>().ok().map(HostPort::from);
    let named = || {
        let (host, port) = spelled.rsplit_once(':')?;
        is_name(host).then_some(HostPort { host: host.to_ascii_lowercase(), port: port.parse().ok()? })
    };
    let parsed = numeric.or_else(named).filter(|at| at.port != 0 && at.ip().is_none_or(|ip: IpAddr| !ip.is_unspecified()));
    parsed.ok_or_else(|| format!("`{text}` is no address to call; write 10.0.0.1:7400 or db1.example.net:7400, a host and a port"))
}

/// A name that a name service may know (RFC 1123, 2.1): letters, digits, dashes, in parts of at most 63. Numbers alone are a mistyped IP
/// address.
pub(crate) fn is_name(text: &str) -> bool {
    let is_part = |part: &str| {
        let plain = part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_');
        plain && (1..=63).contains(&part.len()) && !part.starts_with('-') && !part.ends_with('-')
    };
    let text = text.strip_suffix('.').unwrap_or(text);
    text.len() <= 253
        && text.split('.').all(is_part)
        && text.rsplit('.').next().is_some_and(|last| !last.bytes().all(|b| b.is_ascii_digit()))
}

/// `1=10.0.0.1:7400,2=10.0.0.2:7400`: ids, none 0, with addresses, neither twice.
pub(crate) fn founders(text: &str) -> Result<Vec<Founder>, String> {
    let mut all: Vec<Founder> = Vec::new();
    for part in text.split(',').map(str::trim) {
        let (id, at) = part.split_once('=').ok_or_else(|| format!("`{part}` is no founder; write 1=10.0.0.1:7400"))?;
        let node = id.parse().ok().filter(|id| *id != 0).ok_or_else(|| format!("`{id}` is no id of a node; ids are numbers from 1 on"))?;
        let native = address(at)?;
        if all.iter().any(|other| other.node == node || other.native == native) {
            return Err(format!("`{part}` has an id or an address that another has"));
        }
        let name = at.rsplit_once(':').filter(|(host, _)| is_name(host)).map(|(host, _)| host.to_ascii_lowercase());
        all.push(Founder { node, native, name });
    }
    if all.len() > SEEDS_MAX {
        return Err(format!("more than {SEEDS_MAX} of them; the others can join"));
    }
    Ok(all)
}

/// `sync` or `interval`.
pub(crate) fn durability(text: &str) -> Result<Durability, String> {
    match text.to_ascii_lowercase().as_str() {
        "sync" => Ok(Durability::Sync),
        "interval" => Ok(Durability::Interval),
        _ => Err(format!("`{text}` is neither sync nor interval")),
    }
}

/// `none` or `lz4`.
pub(crate) fn compression(text: &str) -> Result<Compression, String> {
    match text.to_ascii_lowercase().as_str() {
        "none" => Ok(Compression::None),
        "lz4" => Ok(Compression::Lz4),
        _ => Err(format!("`{text}` is neither none nor lz4")),
    }
}

/// 1, 3 or 5.
pub(crate) fn replicas(text: &str) -> Result<u8, String> {
    match text.parse::<u8>() {
        Ok(replicas) if RFS.contains(&usize::from(replicas)) => Ok(replicas),
        _ => Err(format!("`{text}` is no number of replicas: 1, 3 or 5")),
    }
}

/// `uring`, `epoll`, or `auto`, which is none of them.
pub(crate) fn backend(text: &str) -> Result<Option<Backend>, String> {
    let named = [Backend::Uring, Backend::Epoll].into_iter().find(|backend| backend.name().eq_ignore_ascii_case(text));
    if named.is_none() && !text.eq_ignore_ascii_case("auto") {
        return Err(format!("`{text}` is neither auto nor uring nor epoll"));
    }
    Ok(named)
}

/// A version as the shell client prints it: 32 hexadecimal digits.
pub fn version(text: &str) -> Result<Version, String> {
    let plain = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    match u128::from_str_radix(text, 16) {
        Ok(version) if plain => Ok(Version(version)),
        _ => Err(format!("`{text}` is no version; a version has 32 hexadecimal digits, as put and get print it")),
    }
}

/// Bytes written as two hexadecimal digits each.
pub(crate) fn hexadecimal(text: &[u8]) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let pairs = text.chunks(2).map(|pair| Some((digit(pair[0])? * 16 + digit(*pair.get(1)?)?) as u8));
    pairs.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_in_every_spelling_and_nonsense_is_named() {
        assert_eq!(size("4096"), Ok(Size::Bytes(4096)));
        assert_eq!(size("256MiB"), Ok(Size::Bytes(256 << 20)));
        assert_eq!(size("256 mb"), Ok(Size::Bytes(256 << 20)));
        assert_eq!(size("2G"), Ok(Size::Bytes(2 << 30)));
        assert_eq!(size("1.5GiB"), Ok(Size::Bytes(3 << 29)));
        assert_eq!(size("25%"), Ok(Size::Percent(25)));
        for wrong in ["", "G", "0%", "101%", "2.5%", "2X", "-1G", "1..2G"] {
            assert!(size(wrong).is_err_and(|why| why.contains(wrong)), "{wrong}");
        }
    }

    #[test]
    fn durations_carry_units_and_stay_in_bounds() {
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("10"), Ok(Duration::from_secs(10)));
        assert_eq!(duration("1.5s"), Ok(Duration::from_millis(1500)));
        assert_eq!(duration("5m"), Ok(Duration::from_secs(300)));
        assert_eq!(duration("2h"), Ok(Duration::from_secs(7200)));
        assert_eq!(duration("7d"), Ok(Duration::from_secs(7 * 86_400)));
        for wrong in ["", "0", "0.1ms", "-1s", "1y", "99999999d", "soon"] {
            assert!(duration(wrong).is_err_and(|why| why.contains(wrong)), "{wrong}");
        }
    }

    #[test]
    fn lists_of_cpus_are_sorted_without_doubles_and_bounded() {
        assert_eq!(cores("0"), Ok(vec![0]));
        assert_eq!(cores("4-5,0,2"), Ok(vec![0, 2, 4, 5]));
        for (wrong, why) in
            [("", "no list"), ("1,", "no list"), ("5-2", "backwards"), ("0-2,1", "twice"), ("0-9999", "more than"), ("a", "no list")]
        {
            assert!(cores(wrong).is_err_and(|said| said.contains(why)), "{wrong}");
        }
    }

    #[test]
    fn founders_and_addresses_are_told_apart() {
        let at = |text: &str| HostPort::from(text.parse::<SocketAddr>().unwrap());
        assert_eq!(addresses("10.0.0.1:7490, localhost:1,[::1]:2"), Ok(vec![at("10.0.0.1:7490"), at("127.0.0.1:1"), at("[::1]:2")]));
        let name = |host: &str| HostPort { host: host.to_owned(), port: 7400 };
        assert_eq!(addresses("Db-1.example.net:7400,ringkv-0:7400"), Ok(vec![name("db-1.example.net"), name("ringkv-0")]));
        for (wrong, why) in [
            ("", "no address"),
            ("10.0.0.1", "no address"),
            ("nowhere", "no address"),
            ("10.0.0.256:1", "no address"),
            ("10.0.1:1", "no address"),
            ("0.0.0.0:1", "no address"),
            ("a b:1", "no address"),
            ("-a:1", "no address"),
            ("a..b:1", "no address"),
            ("a:x", "no address"),
        ] {
            assert!(addresses(wrong).is_err_and(|said| said.contains(why)), "{wrong}");
        }
        assert!(addresses("10.0.0.1:1,10.0.0.1:1").is_err_and(|said| said.contains("twice")));
        let two = [Founder { node: 2, native: at("10.0.0.2:1"), name: None }, Founder { node: 1, native: at("10.0.0.1:1"), name: None }];
        assert_eq!(founders("2=10.0.0.2:1, 1=10.0.0.1:1"), Ok(two.to_vec()));
        let wrong =
            ["", "10.0.0.1:1", "0=10.0.0.1:1", "x=10.0.0.1:1", "1=10.0.0.1:0", "1=10.0.0.1:1,1=10.0.0.2:1", "1=10.0.0.1:1,2=10.0.0.1:1"];
        assert!(wrong.iter().all(|text| founders(text).is_err()));
        let many: Vec<String> = (1..=65).map(|id| format!("{id}=10.0.0.{id}:1")).collect();
        assert!(founders(&many[..64].join(",")).is_ok() && founders(&many.join(",")).is_err());
    }

    #[test]
    fn hexadecimal_digits_come_in_pairs() {
        assert_eq!(hexadecimal(b"00fFa1"), Some(vec![0, 0xFF, 0xA1]));
        assert_eq!([&b"0"[..], b"0g", b" 00"].map(hexadecimal), [None, None, None]);
    }

    #[test]
    fn versions_are_32_digits() {
        assert_eq!(version("000000000000000000000000000000ff"), Ok(Version(255)));
        for wrong in ["ff", "+00000000000000000000000000000ff", "g00000000000000000000000000000ff"] {
            assert!(version(wrong).is_err());
        }
    }
}
