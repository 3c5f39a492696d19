//! A drawn program: pipelines over few keys, in each kind of data.

use super::{Application, Checked, POLICIES, Stage};
use ringkv_base::prng::Prng;
use ringkv_client::router::Options;
use ringkv_client::{Answer, Call, ClientError, Command, Delete, MultiPut, Put, PutItem};
use ringkv_io::Io;
use std::rc::Rc;
use std::time::Duration;

/// `K`, `L`, `H` and `S` stand for keys of strings, lists, hashes and sets. `V` is a new value, and `N` a small number.
const NATIVE: [&str; 9] = ["PUT K V", "PUT K V", "GET K", "DELETE K", "EXPIRE K", "PERSIST K", "TTL K", "PUTS K V K V K V", "GETS K K K"];
const CALLS: [&str; 26] = [
    "set K V",
    "set K V nx",
    "getdel K",
    "getex K persist",
    "incr K",
    "mset K V K V",
    "mget K K",
    "del K L",
    "lpush L V N",
    "rpush L N V V",
    "lpop L",
    "rpop L 2",
    "lrange L 0 -1",
    "lrange L N N",
    "lindex L N",
    "lrem L N N",
    "ltrim L N N",
    "persist L",
    "hsetnx H N V",
    "hget H N",
    "hdel H N",
    "persist H",
    "sadd S N",
    "srem S N",
    "persist S",
    "multi 3 rpush @l0 V 3 expire @l0 9999",
];
/// The kind of data after the namespaces.
const DATABASE: usize = POLICIES.len();

struct Batch {
    /// The kinds of data that it runs in. All must give the same results.
    kinds: &'static [usize],
    /// Each key begins with `@`.
    lines: Vec<String>,
    /// The client idles before it, and its connections are forgotten.
    follows_rest: bool,
}

fn draw(prng: &mut Prng) -> Batch {
    let (kinds, forms): (&[usize], _) = match prng.below(5) {
        0 | 1 => (&[0], NATIVE.to_vec()),
        2 | 3 => (&[1, 2], [&NATIVE[..], &CALLS].concat()),
        _ => (&[DATABASE], CALLS.to_vec()),
    };
    let (keys, mut lines) = (prng.between(1, 5), Vec::new());
    for _ in 0..prng.between(2, 40) {
        let words = prng.pick(&forms).expect("there are some").split(' ').map(|word| match word {
            "K" | "L" | "H" | "S" => format!("@{}{}", word.to_lowercase(), prng.below(keys)),
            "V" => prng.below(1_000_000).to_string(),
            "N" => (prng.below(7) as i64 - 3).to_string(),
            _ => word.to_owned(),
        });
        lines.push(Vec::from_iter(words).join(" "));
    }
    Batch { kinds, lines, follows_rest: prng.one_in(12) }
}

/// Names in upper case are native requests.
pub(super) fn command(line: &str, is_database: bool) -> Command<'_> {
    let (words, (condition, write)) = (Vec::from_iter(line.split(' ').map(str::as_bytes)), Default::default());
    match words[..] {
        [b"PUT", key, value] => Command::Put(Put { key, value, ttl_ms: 0, condition, write }),
        [b"GET", key] => Command::Get { key },
        [b"DELETE", key] => Command::Delete(Delete { key, condition, write }),
        [b"EXPIRE", key] => Command::Expire { key, ttl_ms: 9_999_000, write },
        [b"PERSIST", key] => Command::Persist { key, write },
        [b"TTL", key] => Command::Ttl { key },
        [b"GETS", ref keys @ ..] => Command::MultiGet { keys: keys.to_vec().into() },
        [b"PUTS", ref pairs @ ..] => {
            let items = Vec::from_iter(pairs.chunks(2).map(|pair| PutItem { key: pair[0], value: pair[1], ttl_ms: 0 }));
            Command::MultiPut(MultiPut { items: items.into(), write })
        }
        _ if is_database => Command::Call(Call { database: 0, words: words.into() }),
        _ => Command::NamespaceCall { words: words.into() },
    }
}

/// An answer without its versions, and with its times in hours.
fn shown(answer: Answer) -> Result<String, ClientError> {
    Ok(match answer {
        Answer::Done(_) => "done".to_owned(),
        Answer::Value(found) => found.value.escape_ascii().to_string(),
        Answer::Values(all) => format!("{:?}", Vec::from_iter(all.into_iter().map(|found| found.map(|(_, value)| value)))),
        Answer::Ttl(left) => format!("{:?}", left.map(|left| (left.as_secs() + 1800) / 3600)),
        Answer::Called(called) => format!("{:?}", called.data()?),
        other => format!("{other:?}"),
    })
}

/// Runs the program in pipelines of at most `width` commands, on keys of that width's own. Returns each line with its result.
async fn results(io: &Io, Application { client, handles }: &Application, program: &[Batch], width: usize) -> Checked<Vec<String>> {
    let mut all = Vec::new();
    for batch in program {
        if batch.follows_rest && width > 1 {
            io.sleep(Duration::from_millis(1500)).await;
            client.forget_connections();
        }
        let (lines, begun) = (Vec::from_iter(batch.lines.iter().map(|line| line.replace('@', &width.to_string()))), all.len());
        for kind in batch.kinds {
            let (options, mut outcomes): (Options, _) = (handles.get(*kind).copied().unwrap_or_default(), Vec::new());
            for some in lines.chunks(width) {
                outcomes.extend(client.run(options, some.iter().map(|line| command(line, *kind == DATABASE)).collect()).await);
            }
            for (line, outcome) in batch.lines.iter().zip(outcomes) {
                let result = outcome.and_then(shown).map_err(|why| format!("`{line}` in kind {kind}: {why}"))?;
                all.push(format!("`{line}` in kinds {:?} gives {result}", batch.kinds));
            }
        }
        check_same("between crdt and strict", &all[begun..], &all[begun + lines.len()..])?;
    }
    Ok(all)
}

fn check_same(place: &str, expected: &[String], found: &[String]) -> Checked {
    let Some(at) = expected.iter().zip(found).position(|(expected, found)| expected != found) else { return Ok(()) };
    Err(format!("results differ {place}: {}, but {}; before it: {:?}", expected[at], found[at], &found[at.saturating_sub(12)..at]))
}

pub(super) fn compare(stage: &mut Stage, alone: &Application, clustered: &Application, commands: u64) -> Checked {
    let ways = [("one by one", alone, 1), ("in pipelines at the lone node", alone, 100), ("in pipelines at the cluster", clustered, 100)];
    let mut program = Vec::new();
    while stage.run.outcome.commands < commands {
        let batch = draw(&mut stage.prng);
        stage.run.outcome.commands += (ways.len() * batch.kinds.len() * batch.lines.len()) as u64;
        program.push(batch);
    }
    let (program, mut expected) = (Rc::new(program), None);
    for (way, application, width) in ways {
        let (application, program) = (application.clone(), program.clone());
        let found = stage.step(way, async move |io| results(&io, &application, &program, width).await)?;
        stage.run.outcome.acknowledged += found.iter().filter(|line| line.ends_with("done")).count() as u64;
        check_same(way, expected.get_or_insert_with(|| found.clone()), &found)?;
    }
    Ok(())
}
