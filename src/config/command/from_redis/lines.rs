//! Reads a redis.conf into lines of words, as Redis splits them, and follows its `include` lines.

use std::path::{Path, PathBuf};

/// How many files one file may include, directly or not. This also ends a circle.
const FILES_MAX: usize = 100;

/// The files of this machine.
pub trait Files {
    /// The text of a file, without a byte order mark. Its lines end in `\n`.
    ///
    /// # Errors
    /// A sentence that names the file and the cause.
    fn read(&self, path: &Path) -> Result<String, String>;

    /// The names in a folder, in order. None if it cannot be read.
    fn names(&self, folder: &Path) -> Vec<String>;
}

/// A line that is neither empty nor a comment.
#[derive(Debug)]
pub(super) struct Line {
    /// As in `redis.conf:12`.
    pub place: String,
    /// In lower case. That of a Sentinel has two words, as in `sentinel monitor`.
    pub name: String,
    pub values: Vec<String>,
}

/// All lines of a file. Those of an included file follow its `include` line.
///
/// # Errors
/// A sentence that names the file, and the line if one is at fault. It never shows a line's values.
pub(super) fn read(path: &Path, files: &dyn Files) -> Result<Vec<Line>, String> {
    let mut lines = Vec::new();
    add(path, &files.read(path)?, files, (&mut lines, &mut 0))?;
    Ok(lines)
}

fn add(path: &Path, text: &str, files: &dyn Files, (lines, included): (&mut Vec<Line>, &mut usize)) -> Result<(), String> {
    for (at, typed) in text.lines().enumerate() {
        let place = format!("{}:{}", path.file_name().unwrap_or_default().display(), at + 1);
        let wrong = |why: &str| format!("{} line {}: {why}", path.display(), at + 1);
        let mut words = split(typed).map_err(wrong)?.into_iter();
        let Some(mut name) = words.next().map(|name| name.to_ascii_lowercase()) else { continue };
        if name == "sentinel" {
            name = format!("sentinel {}", words.next().unwrap_or_default().to_ascii_lowercase());
        }
        let values: Vec<String> = words.collect();
        let inner = match (&name[..], &values[..]) {
            ("include", [pattern]) => included_files(Path::new(pattern), path, files).map_err(|why| wrong(&why))?,
            ("include", _) => return Err(wrong("include names one file; put quotes around a name with spaces")),
            _ => Vec::new(),
        };
        lines.push(Line { place, name, values });
        for inner in inner {
            *included += 1;
            if *included > FILES_MAX {
                return Err(wrong(&format!("more than {FILES_MAX} files are included; does one include itself?")));
            }
            // Redis looks in its working folder, which is unknown here. The folder of the including file is the likeliest.
            let beside = path.with_file_name(&inner);
            let read = files.read(&beside).map(|text| (beside, text)).or_else(|why| Ok((inner.clone(), files.read(&inner).or(Err(why))?)));
            let (inner, text) = read.map_err(|why: String| wrong(&why))?;
            add(&inner, &text, files, (lines, included))?;
        }
    }
    Ok(())
}

/// The files that an `include` line of the file `from` names.
fn included_files(pattern: &Path, from: &Path, files: &dyn Files) -> Result<Vec<PathBuf>, String> {
    let stars = pattern.to_string_lossy().matches(['*', '?', '[']).count();
    if stars == 0 {
        return Ok(vec![pattern.to_owned()]);
    }
    let name = pattern.file_name().unwrap_or_default().to_string_lossy();
    let (start, end) = name.split_once('*').filter(|_| stars == 1).ok_or("only one * in the name of an included file is supported")?;
    let fits = |name: &String| name.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)) && !name.starts_with('.');
    let folder = Path::new(".").join(from.with_file_name(pattern)).with_file_name("");
    Ok(files.names(&folder).into_iter().filter(fits).map(|name| pattern.with_file_name(name)).collect())
}

/// The words of a line, as `sdssplitargs` of Redis finds them. Unlike Redis, it allows a comment behind a value, and `name = value`.
fn split(line: &str) -> Result<Vec<String>, &'static str> {
    let (mut words, mut rest) = (Vec::<String>::new(), line.trim_matches(|sign: char| sign.is_whitespace() || sign == '\u{feff}'));
    // The first value may begin with #, as a password does. So may the rules of a user.
    while !rest.is_empty()
        && !(rest.starts_with('#') && (words.is_empty() || words.len() > 1 && !rest[1..].starts_with(char::is_alphanumeric)))
    {
        let (word, behind) = match rest.chars().next() {
            Some(quote @ ('"' | '\'')) => quoted(&rest[1..], quote)?,
            _ => {
                let ends = |sign: char| sign.is_whitespace() || words.is_empty() && sign == '=';
                let end = rest.char_indices().skip(1).find(|(_, sign)| ends(*sign)).map_or(rest.len(), |(at, _)| at);
                (rest[..end].to_owned(), &rest[end..])
            }
        };
        rest = behind.trim_start();
        if words.is_empty() {
            rest = rest.strip_prefix('=').filter(|value| !value.is_empty()).unwrap_or(rest).trim_start();
        }
        words.push(word);
    }
    Ok(words)
}

/// A word up to its closing quote, and what follows.
fn quoted(text: &str, quote: char) -> Result<(String, &str), &'static str> {
    let (mut word, mut rest) = (Vec::new(), text.as_bytes());
    loop {
        let hex = |digits: &[u8]| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok();
        let (byte, len) = match rest {
            [] => return Err("a quote is not closed"),
            [b'\\', b'\'', ..] => (b'\'', 2),
            [b'\\', escaped, behind @ ..] if quote == '"' => match (escaped, behind.get(..2).and_then(hex)) {
                (b'x', Some(byte)) => (byte, 4),
                (b'n', _) => (b'\n', 2),
                (b'r', _) => (b'\r', 2),
                (b't', _) => (b'\t', 2),
                (b'b', _) => (8, 2),
                (b'a', _) => (7, 2),
                _ => (*escaped, 2),
            },
            [byte, behind @ ..] if *byte == quote as u8 => {
                if behind.first().is_some_and(|next| !next.is_ascii_whitespace()) {
                    return Err("a closing quote must be followed by a space");
                }
                return Ok((String::from_utf8_lossy(&word).into_owned(), &text[text.len() - behind.len()..]));
            }
            [byte, ..] => (*byte, 1),
        };
        word.push(byte);
        rest = &rest[len..];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_split_as_redis_splits_them() {
        let words = |line: &str| split(line).map(|words| words.join("|"));
        for (line, wanted) in [
            ("  # it's a comment", ""),
            ("\tsave  900\t1 ", "save|900|1"),
            (r#"dir "/a b/\"c\"\x41\é""#, "dir|/a b/\"c\"Aé"),
            (r"dir 'it\'s\n' ''", r"dir|it's\n|"),
            ("requirepass #a=b # why", "requirepass|#a=b"),
            ("port = 1", "port|1"),
            ("é=1", "é|1"),
            ("= =", "=|="),
        ] {
            assert_eq!(words(line).as_deref(), Ok(wanted), "{line}");
        }
        assert!(["a \"b", "a 'b'c", "a \"b\\"].iter().all(|line| words(line).is_err()));
    }
}
