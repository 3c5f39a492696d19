//! The replicas of each partition have the same rows (rule R19), as `ringkv database compare` finds them.

use crate::checks::final_look::Quiet;
use crate::conflicts::until_true;
use ringkv_client::{Answer, FromData};
use ringkv_io::{Io, SocketAddr};
use ringkv_wire::command::Command;

async fn ask<T: FromData>(quiet: &mut Quiet, words: &[&str]) -> Result<T, String> {
    let words: Vec<&[u8]> = ["compare"].iter().chain(words).map(|word| word.as_bytes()).collect();
    match quiet.ask(0, Command::Catalog { words: words.into() }).await? {
        Ok(Answer::Called(called)) => called.data().ok().and_then(T::from_data).ok_or_else(|| "the answer is no list".to_owned()),
        other => Err(format!("compare is answered with {other:?}")),
    }
}

/// The lines of the keys that differ.
pub(crate) async fn differences(quiet: &mut Quiet) -> Result<Vec<String>, String> {
    let mut found = Vec::new();
    for row in ask::<Vec<Vec<String>>>(quiet, &[]).await? {
        let mut words = row.clone();
        words.insert(1, String::new());
        loop {
            let page: Vec<String> = ask(quiet, &Vec::from_iter(words.iter().map(String::as_str))).await?;
            let [next, _, lines @ ..] = &page[..] else { return Err(format!("of the partition {row:?}, node {page:?} is not compared")) };
            found.extend_from_slice(lines);
            if next.is_empty() {
                break;
            }
            words[1].clone_from(next);
        }
    }
    Ok(found)
}

/// Waits until all replicas answer. They must be equal then.
pub(crate) async fn all_equal(io: Io, node: SocketAddr) -> Result<(), String> {
    let mut found = Vec::new();
    until_true(&io, async || differences(&mut Quiet::open(io.clone(), node).await?).await.map(|lines| found = lines)).await?;
    found.first().map_or(Ok(()), |first| Err(format!("replicas differ in {} rows: {first}", found.len())))
}
