//! Lays out canonical text for people: the options INDENT, NEWLINE and SPACE of JSON.GET.

use super::text::string_end;
use super::{BYTES_OF_LOOKUP, Result, Work};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Layout<'a> {
    /// Stands before an entry, once for each level.
    pub indent: &'a [u8],
    /// Stands before the indentation.
    pub newline: &'a [u8],
    /// Stands behind the colon of a member.
    pub space: &'a [u8],
}

impl Layout<'_> {
    /// Whether it leaves canonical text as it is.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.indent.is_empty() && self.newline.is_empty() && self.space.is_empty()
    }

    /// Passes the text with this layout to `show`, in parts.
    ///
    /// # Errors
    /// `show` or `work` has failed.
    pub fn apply(&self, text: &[u8], show: &mut dyn FnMut(&[u8]) -> Result<()>, work: Work<'_>) -> Result<()> {
        let (mut at, mut shown, mut depth) = (0, 0, 0_usize);
        while let Some(byte) = text.get(at) {
            let (cut, next) = match (byte, text.get(at + 1)) {
                (b'"', _) => (None, string_end(text, at)),
                (b'[', Some(b']')) | (b'{', Some(b'}')) => (None, at + 2),
                (b'[' | b'{' | b',' | b':', _) => (Some(at + 1), at + 1),
                (b']' | b'}', _) => (Some(at), at + 1),
                _ => (None, at + 1),
            };
            at = next;
            let Some(cut) = cut else { continue };
            show(&text[std::mem::replace(&mut shown, cut)..cut])?;
            depth = (depth + usize::from(matches!(byte, b'[' | b'{'))).saturating_sub(usize::from(matches!(byte, b']' | b'}')));
            let (blank, indents) = if *byte == b':' { (self.space, 0) } else { (self.newline, depth) };
            show(blank)?;
            (0..indents).try_for_each(|_| show(self.indent))?;
            work(1 + ((blank.len() + indents * self.indent.len()) / BYTES_OF_LOOKUP) as u32)?;
        }
        show(&text[shown..])
    }
}
