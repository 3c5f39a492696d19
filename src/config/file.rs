//! The configuration file as people type it, made the TOML that it means: sizes without quotes, numbers with them, `_` for `-`, names in
//! any case. Each line stays where it is, so that what is wrong is found in the file.

use super::guess::{nearest, setting_elsewhere};
use super::parse::Port;

/// Settings that are numbers, sizes, and true or false. All others are text.
const NUMBERS: &[&str] = &[
    "port",
    "admin-port",
    "spin-us",
    "idle-seconds",
    "vnodes",
    "node-id",
    "weight",
    "gossip-port",
    "redis-cluster-port",
    "redis-replica-port",
    "sentinel-port",
    "memcached-port",
    "memcached-database",
];
const SIZES: &[&str] = &["memory", "redis-memory", "redis-maxmemory"];
const SWITCHES: &[&str] = &["insecure", "strict-start", "strict-memory", "quiet", "standby", "restored", "sentinel-open"];
const QUOTES: [char; 4] = ['"', '\'', '“', '”'];

/// `names`: all settings.
///
/// # Errors
/// The number of a line, from 0, and what is wrong with it.
pub(crate) fn plain(text: &str, names: &[String]) -> Result<String, (usize, String)> {
    let mut out = String::with_capacity(text.len());
    for (number, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
        out.push_str(&setting(line, names).map_err(|why| (number, why))?);
        out.push('\n');
    }
    Ok(out)
}

fn setting(line: &str, names: &[String]) -> Result<String, String> {
    let trimmed = line.trim_start();
    if trimmed.starts_with('[') {
        return Err("a node's file has no sections".to_owned());
    }
    let Some((typed, value)) = trimmed.split_once('=').filter(|_| !trimmed.starts_with('#')) else { return Ok(line.to_owned()) };
    let name = typed.trim().trim_matches(QUOTES).to_ascii_lowercase().replace('_', "-");
    if !names.contains(&name) {
        let guess = setting_elsewhere(&name)
            .or_else(|| nearest(&name, names.iter().map(String::as_str)))
            .map(|name| format!("; did you mean {name}?"));
        return Err(format!("there is no setting `{}`{}", typed.trim(), guess.unwrap_or_default()));
    }
    // Other formats end a line with one.
    let value = value.trim().trim_end_matches([',', ';']).trim_end();
    if value.is_empty() || value.starts_with('#') {
        return Err("it has no value".to_owned());
    }
    let is_quoted = value.starts_with(QUOTES);
    let end = if is_quoted {
        value.char_indices().skip(1).find(|(_, c)| QUOTES.contains(c)).map(|(at, c)| at + c.len_utf8())
    } else {
        value.find('#')
    };
    let bare = value[..end.unwrap_or(value.len())].trim().trim_matches(QUOTES);
    // As in 200_000_000.
    let digits = bare.replace('_', "");
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    let meant = match () {
        () if NUMBERS.contains(&name.as_str()) && is_number => Some(digits),
        () if NUMBERS.contains(&name.as_str()) => return Err(format!("`{bare}` is no whole number")),
        () if SWITCHES.contains(&name.as_str()) => match bare.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "1" => Some("true".to_owned()),
            "false" | "no" | "off" | "0" => Some("false".to_owned()),
            _ => return Err(format!("`{bare}` is neither true nor false")),
        },
        () if SIZES.contains(&name.as_str()) && is_number => Some(format!("\"{digits}\"")),
        () if (name == "cores" || name == "spread") && bare.starts_with('[') => {
            Some(format!("\"{}\"", bare.trim_matches(['[', ']']).replace(QUOTES, "")))
        }
        () if name == "redis-port" => bare.parse::<Port>().ok().map(|port| match port {
            Port::Off => "\"off\"".to_owned(),
            Port::Number(port) => port.to_string(),
        }),
        // TOML's own quotes say themselves what stands in them.
        () if value.starts_with(['"', '\'', '[', '{']) => None,
        () => Some(format!("\"{}\"", bare.replace('\\', "\\\\").replace('"', "\\\""))),
    };
    Ok(format!("{name} = {}", meant.as_deref().unwrap_or(value)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_reads_as_it_was_meant() {
        let names: Vec<String> = ["port", "memory", "data", "insecure", "redis-port", "secret-file", "cores"].map(str::to_owned).into();
        let typed = "\u{feff}# a node\r\nPort = \"27711\"\r\nmemory = 200MiB # enough\nmemory = 209715200\ndata = \"/a \\\"b\\\" # c\"\n\
                     secret_file = /etc/a b\ninsecure = Yes\nredis_port = OFF\n  cores = 0-1\ndata = “x”\n\nport = 27_711,\n\
                     memory = 200_000_000;\ncores = [0, 1]\nredis-port = \"0\"";
        let meant = "# a node\nport = 27711\nmemory = \"200MiB\"\nmemory = \"209715200\"\ndata = \"/a \\\"b\\\" # c\"\n\
                     secret-file = \"/etc/a b\"\ninsecure = true\nredis-port = \"off\"\ncores = \"0-1\"\ndata = \"x\"\n\nport = 27711\n\
                     memory = \"200000000\"\ncores = \"0, 1\"\nredis-port = 0\n";
        assert_eq!(plain(typed, &names).as_deref(), Ok(meant));
        assert_eq!(plain("port = 1\nmemroy = 2", &names), Err((1, "there is no setting `memroy`; did you mean memory?".to_owned())));
        let wrong = |text: &str| plain(text, &names).map_err(|(_, why)| why);
        assert_eq!(wrong("port = x"), Err("`x` is no whole number".to_owned()));
        assert_eq!(wrong("insecure = maybe"), Err("`maybe` is neither true nor false".to_owned()));
        assert_eq!(wrong("memory = # much"), Err("it has no value".to_owned()));
        assert_eq!(wrong("dir = x"), Err("there is no setting `dir`; did you mean data?".to_owned()));
    }
}
