//! What a script or a function says of itself: the words behind `flags=` in the first line, or those that it is registered with.

use ringkv_wire::resp::{OwnedArgs, split_words};

/// All flags, in the order in which FUNCTION LIST has them.
const NAMES: [&str; 5] = ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// A bit for each of `NAMES`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(u8);

impl Flags {
    /// The flag of a name in small letters.
    pub(crate) fn of(name: &str) -> Option<Flags> {
        NAMES.iter().position(|known| *known == name).map(|at| Flags(1 << at))
    }

    pub(crate) fn with(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }

    pub fn names(self) -> impl Iterator<Item = &'static str> {
        NAMES.into_iter().enumerate().filter(move |(at, _)| self.0 & 1 << at != 0).map(|(_, name)| name)
    }

    pub(crate) fn reads_only(self) -> bool {
        self.0 & 1 != 0
    }

    /// It may run though there is no room, and add to the database.
    pub(crate) fn allows_oom(self) -> bool {
        self.0 & 2 != 0
    }
}

/// A first line that begins with `#!`.
pub(crate) struct Shebang {
    pub words: OwnedArgs,
    /// Bytes of the line without its end, which stays so that errors name the right lines.
    pub len: usize,
}

impl Shebang {
    /// None: the text does not begin so.
    ///
    /// # Errors
    /// The line has no end, or its quotes have none: which of them.
    pub(crate) fn of(text: &[u8]) -> Result<Option<Shebang>, Unreadable> {
        if !text.starts_with(b"#!") {
            return Ok(None);
        }
        let len = text.iter().position(|byte| *byte == b'\n').ok_or(Unreadable::Line)?;
        let mut words = OwnedArgs::default();
        if split_words(&text[..len], &mut words) { Ok(Some(Shebang { words, len })) } else { Err(Unreadable::Words) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unreadable {
    Line,
    Words,
}

/// What the first line of a script says, and how long it is. No flags: it has no such line, so old rules hold for it.
///
/// # Errors
/// In the words of Redis.
pub(crate) fn of_script(text: &[u8]) -> Result<(Option<Flags>, usize), String> {
    let shebang = Shebang::of(text).map_err(|unreadable| match unreadable {
        Unreadable::Line => "ERR Invalid script shebang",
        Unreadable::Words => "ERR Invalid engine in script shebang",
    })?;
    let Some(Shebang { words, len }) = shebang else { return Ok((None, 0)) };
    let (words, mut flags) = (words.args(), Flags::default());
    if &words[0] != b"#!lua" {
        return Err(format!("ERR Unexpected engine in script shebang: {}", String::from_utf8_lossy(&words[0])));
    }
    for word in words.from(1).iter() {
        let word = String::from_utf8_lossy(word);
        let names = word.strip_prefix("flags=").ok_or_else(|| format!("ERR Unknown lua shebang option: {word}"))?;
        for name in names.split(',').filter(|_| !names.is_empty()) {
            flags = flags.with(Flags::of(name).ok_or_else(|| format!("ERR Unexpected flag in script shebang: {name}"))?);
        }
    }
    Ok((Some(flags), len))
}
