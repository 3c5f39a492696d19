//! Checks that a reply has what its headers announce. Otherwise a client would take all later replies for those of other commands.

/// Whether the bytes are exactly one reply. It reads only the headers.
#[inline]
pub(crate) fn is_one_reply(reply: &[u8]) -> bool {
    // Only these have a length.
    !matches!(reply.first(), Some(b'$' | b'*' | b'~' | b'%')) || rest_after_reply(reply).is_some_and(<[u8]>::is_empty)
}

fn rest_after_reply(mut rest: &[u8]) -> Option<&[u8]> {
    let digit = |byte: &u8| usize::from(byte & 0xF);
    let mut left = 1_usize;
    while left > 0 {
        left -= 1;
        rest = match rest {
            // Most elements are short strings.
            [b'$', ones, b'\r', _, body @ ..] => body.get(digit(ones) + 2..)?,
            [b'$', tens @ b'1'..=b'9', ones, b'\r', _, body @ ..] => body.get(10 * digit(tens) + digit(ones) + 2..)?,
            [b'$', hundreds @ b'1'..=b'9', tens, ones, b'\r', _, body @ ..] => {
                body.get(100 * digit(hundreds) + 10 * digit(tens) + digit(ones) + 2..)?
            }
            [sign, line @ ..] => {
                let end = line.iter().position(|byte| *byte == b'\r')?;
                let (text, body) = (&line[..end], line.get(end + 2..)?);
                let len = || ringkv_wire::number::parse_i64(text).and_then(|len| u32::try_from(len).ok()).map(|len| len as usize);
                match sign {
                    b'$' | b'*' if text == b"-1" => body,
                    b'$' | b'=' => body.get(len()? + 2..)?,
                    b'*' | b'~' | b'%' => {
                        left += len()? << usize::from(*sign == b'%');
                        body
                    }
                    _ => body,
                }
            }
            [] => return None,
        };
    }
    Some(rest)
}

/// `is_one_reply` for a reply that comes in pieces. No piece ends within a header.
#[derive(Debug)]
pub(crate) struct Framing {
    /// The elements that have not begun. None: the reply is malformed.
    elements: Option<usize>,
    /// What is missing of the current string, with its line end.
    body_bytes: usize,
}

impl Default for Framing {
    fn default() -> Framing {
        Framing { elements: Some(1), body_bytes: 0 }
    }
}

impl Framing {
    pub(crate) fn feed(&mut self, piece: &[u8]) {
        self.elements = self.elements.and_then(|elements| self.elements_after(elements, piece));
    }

    fn elements_after(&mut self, mut elements: usize, mut rest: &[u8]) -> Option<usize> {
        loop {
            let skipped = self.body_bytes.min(rest.len());
            self.body_bytes -= skipped;
            let [sign, line @ ..] = &rest[skipped..] else { return Some(elements) };
            let end = line.iter().position(|byte| *byte == b'\r')?;
            let len = || ringkv_wire::number::parse_i64(&line[..end]).and_then(|len| u32::try_from(len).ok()).map(|len| len as usize);
            (elements, rest) = (elements.checked_sub(1)?, line.get(end + 2..)?);
            match sign {
                b'$' | b'*' if &line[..end] == b"-1" => {}
                b'$' | b'=' => self.body_bytes = len()? + 2,
                b'*' | b'~' | b'%' => elements += len()? << usize::from(*sign == b'%'),
                _ => {}
            }
        }
    }

    pub(crate) fn is_whole(&self) -> bool {
        self.elements == Some(0) && self.body_bytes == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that both ways agree.
    fn is_one_reply(reply: &[u8]) -> bool {
        let (mut framing, is_one) = (Framing::default(), super::is_one_reply(reply));
        framing.feed(reply);
        assert_eq!(framing.is_whole(), is_one, "{reply:?}");
        is_one
    }

    #[test]
    fn a_piece_may_end_between_elements_or_within_a_string() {
        let mut framing = Framing::default();
        for piece in ["*3\r\n$6\r\n*2", "\r\n$", "1", "\r\n", ":7\r\n", "$-1\r\n"] {
            assert!(!framing.is_whole());
            framing.feed(piece.as_bytes());
        }
        assert!(framing.is_whole());
    }

    #[test]
    fn a_reply_with_a_byte_less_or_an_element_more_is_refused() {
        let strings = [0, 9, 10, 99, 100, 999, 1_000].map(|len| format!("${len}\r\n{}\r\n", "\r".repeat(len)));
        let others = ["$-1\r\n", "*-1\r\n", "*0\r\n", "~2\r\n:1\r\n_\r\n", "%1\r\n+a\r\n*2\r\n,1.5\r\n$-1\r\n"].map(str::to_owned);
        for reply in strings.iter().chain(&others).flat_map(|reply| [reply.clone(), format!("*2\r\n{reply}{reply}")]) {
            assert!(is_one_reply(reply.as_bytes()), "{reply:?}");
            assert!(!is_one_reply(format!("{reply}:1\r\n").as_bytes()), "{reply:?}");
            assert!((1..reply.len()).all(|end| !is_one_reply(&reply.as_bytes()[..end])), "{reply:?}");
        }
        assert!(!is_one_reply(b"*-2\r\n"));
    }
}
