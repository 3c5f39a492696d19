//! `ringkv database`: changes where the keys of a database lie, follows their move, and shows the result.

use super::{Failure, Screen, say, write};
use ringkv_base::bar::bar;
use ringkv_client::{Argument, Client, ClientError, Data};
use ringkv_io::host::sleep;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(100);
/// A cluster founds its groups before it answers, and that may outlast a request. A rule that is given again changes nothing.
const TRIES_MAX: u32 = 12;

fn ask(client: &mut Client, words: &[Vec<u8>]) -> Result<String, Failure> {
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let arguments: Vec<&dyn Argument> = words.iter().map(|word| word as _).collect();
    let mut tries = 1..TRIES_MAX;
    let answer = loop {
        match client.database(0).call("database", &arguments) {
            Err(ClientError::Unknown { .. } | ClientError::TimedOut) if tries.next().is_some() => {}
            answer => break answer,
        }
    };
    match answer.map_err(say)? {
        Data::Bytes(text) => Ok(String::from_utf8_lossy(&text).into_owned()),
        other => Err(format!("the node answers {other:?}")),
    }
}

/// `change` has the words of the command DATABASE, or none. Returns what the node shows in the end.
pub(super) fn run(
    client: &mut Client,
    change: &[Vec<u8>],
    number: Option<u8>,
    waits: bool,
    out: &mut Screen<'_>,
) -> Result<String, Failure> {
    if !change.is_empty() {
        ask(client, change)?;
    }
    let show: Vec<Vec<u8>> = std::iter::once("show".into()).chain(number.map(|number| number.to_string().into())).collect();
    loop {
        let shown = ask(client, &show)?;
        let value = |name: &str| shown.lines().find_map(|line| line.strip_prefix(name));
        if out.is_terminal && waits {
            write(out.out, b"\r\x1b[K")?;
        }
        let Some(percent) = value("progress:").filter(|_| waits).and_then(|percent| percent.parse::<f64>().ok()) else {
            return Ok(shown.lines().map(|line| line.replacen(':', ": ", 1) + "\n").collect());
        };
        if let Some(why) = value("trouble:") {
            return Err(format!("the move stands at {percent} %, and the node keeps trying: {why}"));
        }
        if out.is_terminal {
            write(out.out, format!("moving keys {}", bar(percent as usize, 100)).as_bytes())?;
            out.out.flush().map_err(|error| error.to_string())?;
        }
        sleep(LOOK_EVERY);
    }
}
