//! What somebody meant who mistyped a name, or typed the one of another tool.

/// Commands of other tools, and what does the same here.
const ELSEWHERE: &[(&[&str], &str)] = &[
    (&["set", "store", "write", "insert"], "`ringkv put KEY VALUE` stores a value"),
    (&["read", "fetch", "cat"], "`ringkv get KEY` prints a value"),
    (&["delete", "rm", "remove", "unlink"], "`ringkv del KEY` deletes a key"),
    (&["keys", "list", "ls"], "`ringkv scan` prints keys"),
    (&["ping", "status", "health", "stats"], "`ringkv info` prints a node's figures, and `ringkv cluster status` the nodes of a cluster"),
    (&["stop", "shutdown", "quit", "kill"], "Ctrl-C, or the signal TERM, ends a node"),
    (&["start", "run", "serve", "server", "up"], "`ringkv` without a command starts a node"),
    (&["dump", "save", "bgsave", "rdb"], "`ringkv backup FILE` writes all keys to a file, and `ringkv export dump.rdb` a file for Redis"),
    (&["load"], "`ringkv restore FILE` puts the keys of a backup, and `ringkv import dump.rdb` those of a file of Redis"),
    (&["namespaces"], "`ringkv ns` lists, makes and changes namespaces"),
];

/// Settings of other tools, and the one that is most like them here.
const SETTINGS_ELSEWHERE: &[(&[&str], &str)] = &[
    (&["dir", "datadir", "data-dir", "folder", "path"], "data"),
    (&["bind", "address", "listen"], "host"),
    (&["maxmemory"], "redis-maxmemory"),
    (&["max-memory"], "memory"),
    (&["maxmemory-policy"], "redis-maxmemory-policy"),
    (&["requirepass", "password"], "redis-password-file"),
    (&["appendfsync", "fsync", "sync"], "durability"),
    (&["threads", "workers", "io-threads"], "cores"),
    (&["timeout"], "idle-seconds"),
];

/// The setting that is most like one of that name elsewhere.
pub(crate) fn setting_elsewhere(name: &str) -> Option<&'static str> {
    SETTINGS_ELSEWHERE.iter().find(|(names, _)| names.contains(&name)).map(|(_, ours)| *ours)
}

/// What does here what a command of that name does elsewhere, or the command that is written almost so.
pub(crate) fn command<'a>(word: &str, known: impl Iterator<Item = &'a str>) -> Option<String> {
    let word = word.to_ascii_lowercase();
    let same = ELSEWHERE.iter().find(|(words, _)| words.contains(&word.as_str())).map(|(_, does)| (*does).to_owned());
    same.or_else(|| nearest(&word, known).map(|name| format!("did you mean `ringkv {name}`?")))
}

/// The flag among `known` that somebody meant who typed the flag `name`, which is not among them.
pub(crate) fn flag<'a>(name: &str, mut known: impl Iterator<Item = &'a str> + Clone) -> Option<&'a str> {
    let all = known.clone();
    let same = setting_elsewhere(name).and_then(|ours| known.find(|flag| *flag == ours));
    same.or_else(|| nearest(name, all.filter(|flag| *flag != name)))
}

/// The name that differs from a word by the fewest letters, if these are few.
pub(crate) fn nearest<'a>(word: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let far = 1 + word.len() / 5;
    known.map(|name| (distance(word.as_bytes(), name.as_bytes()), name)).filter(|(steps, _)| *steps <= far).min().map(|(_, name)| name)
}

/// Letters to add, leave out, replace or swap with the next one ("optimal string alignment").
fn distance(from: &[u8], to: &[u8]) -> usize {
    let (mut before, mut last): (Vec<usize>, Vec<usize>) = (Vec::new(), (0..=to.len()).collect());
    for (row, letter) in from.iter().enumerate() {
        let mut next = vec![row + 1];
        for (column, other) in to.iter().enumerate() {
            let mut least = (last[column] + usize::from(letter != other)).min(last[column + 1] + 1).min(next[column] + 1);
            if row > 0 && column > 0 && from[row - 1] == *other && *letter == to[column - 1] {
                least = least.min(before[column - 1] + 1);
            }
            next.push(least);
        }
        (before, last) = (last, next);
    }
    last[to.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slip_of_the_fingers_finds_its_name_and_another_word_none() {
        let known = ["port", "admin-port", "memory", "data", "secret-file"];
        let found = ["prot", "memroy", "memori", "secretfile", "admin-prot", "zebra", "frobnicate", ""]
            .map(|word| nearest(word, known.into_iter()));
        let wanted = [Some("port"), Some("memory"), Some("memory"), Some("secret-file"), Some("admin-port"), None, None, None];
        assert_eq!(found, wanted);
        let ours = super::super::command::settings();
        assert!(SETTINGS_ELSEWHERE.iter().all(|(_, name)| ours.iter().any(|known| known == name)));
        assert!(command("KEYS", known.into_iter()).is_some_and(|text| text.contains("scan")));
    }
}
