//! Splits a JSON path into its steps, if all JSON modules read its syntax alike. That is a small part of what `ringkv-json` reads.

/// Each step can need checks with the path before it, so their size is quadratic in this.
const PATH_BYTES_MAX: usize = 2048;
/// A double holds a number of this length exactly enough for a comparison.
const NUMBER_BYTES_MAX: usize = 15;

pub(super) enum Step<'p> {
    Name,
    Index(i32),
    /// `*`.
    All,
    /// A slice, or several indexes in rising order.
    Elements,
    Filter(Vec<Comparison<'p>>),
    /// `..name`, as the last step.
    Deep(&'p str),
}

/// `@.a.b < 3`.
pub(super) struct Comparison<'p> {
    /// What follows the `@`.
    pub member: &'p str,
    pub operator: &'static str,
    /// The types of values that are like its literal, as JSON.TYPE names them.
    pub types: &'static str,
}

/// Spells a legacy path as JSONPath.
pub(super) fn spelled(path: &[u8]) -> Option<String> {
    let text = std::str::from_utf8(path).ok().filter(|text| text.len() <= PATH_BYTES_MAX)?;
    Some(match path {
        b"." => "$".to_owned(),
        [b'$', ..] => text.to_owned(),
        [b'.' | b'[', ..] => format!("${text}"),
        _ => format!("$.{text}"),
    })
}

/// Each step, with the path before it.
pub(super) fn steps(path: &str) -> Option<Vec<(&str, Step<'_>)>> {
    let (mut rest, mut steps) = (Rest(path.strip_prefix('$')?), Vec::new());
    while !rest.0.is_empty() {
        steps.push((&path[..path.len() - rest.0.len()], rest.step()?));
    }
    Some(steps)
}

struct Rest<'p>(&'p str);

impl<'p> Rest<'p> {
    fn take(&mut self, token: &str) -> bool {
        self.0.strip_prefix(token).inspect(|rest| self.0 = rest).is_some()
    }

    fn run(&mut self, is_in: impl Fn(char) -> bool) -> &'p str {
        let run;
        (run, self.0) = self.0.split_at(self.0.find(|letter| !is_in(letter)).unwrap_or(self.0.len()));
        run
    }

    fn skip_spaces(&mut self) -> &mut Self {
        self.run(|letter| letter == ' ');
        self
    }

    fn name(&mut self) -> Option<&'p str> {
        Some(self.run(|letter| letter.is_alphanumeric() || "_-:".contains(letter))).filter(|name| !name.is_empty())
    }

    /// A string in quotes, without escapes.
    fn string(&mut self) -> Option<&'p str> {
        let quote = ["\"", "'"].into_iter().find(|quote| self.take(quote))?;
        let text = self.run(|letter| letter >= ' ' && !"\"'\\".contains(letter));
        self.take(quote).then_some(text)
    }

    fn step(&mut self) -> Option<Step<'p>> {
        if self.take("..") {
            return self.name().filter(|name| self.0.is_empty() && !name.starts_with(char::is_numeric)).map(Step::Deep);
        }
        if self.take(".*") || self.take("[*]") {
            // Valkey reads `*` and a filter behind it as one step.
            return (!self.0.starts_with("[?")).then_some(Step::All);
        }
        if self.take(".") {
            return self.name().map(|_| Step::Name);
        }
        if self.take("[?(") {
            return self.filter().filter(|_| self.take(")]"));
        }
        self.take("[").then(|| self.bracket())?.filter(|_| self.take("]"))
    }

    fn bracket(&mut self) -> Option<Step<'p>> {
        if self.0.starts_with(['"', '\'']) {
            // Valkey finds a member again by a JSON pointer, in which these signs have a meaning.
            return self.string().filter(|name| !name.is_empty() && !name.contains(['/', '~'])).map(|_| Step::Name);
        }
        let text = self.run(|letter| letter.is_ascii_digit() || "-:,".contains(letter));
        if let Ok(index) = text.parse() {
            return Some(Step::Index(index));
        }
        let is_plain = match text.split_once(':') {
            Some((start, end)) => [start, end].iter().all(|index| index.is_empty() || index.parse::<u32>().is_ok()),
            None => text.split(',').map(|index| index.parse().ok()).collect::<Option<Vec<u32>>>()?.is_sorted_by(|one, next| one < next),
        };
        is_plain.then_some(Step::Elements)
    }

    /// Comparisons that are all joined by `&&`, or all by `||`.
    fn filter(&mut self) -> Option<Step<'p>> {
        let mut all = vec![self.comparison()?];
        let joint = if self.skip_spaces().0.starts_with("&&") { "&&" } else { "||" };
        while self.skip_spaces().take(joint) {
            all.push(self.comparison()?);
        }
        Some(Step::Filter(all))
    }

    fn comparison(&mut self) -> Option<Comparison<'p>> {
        let from = self.skip_spaces().take("@").then_some(self.0)?;
        while self.take(".") {
            self.name()?;
        }
        let member = &from[..from.len() - self.0.len()];
        let operator = ["==", "!=", "<=", ">=", "<", ">"].into_iter().find(|operator| self.skip_spaces().take(operator))?;
        let types = if self.skip_spaces().0.starts_with(['"', '\'']) {
            self.string().map(|_| "string")?
        } else if self.take("true") || self.take("false") {
            "boolean"
        } else {
            let number = self.run(|letter| letter.is_ascii_digit() || "-.".contains(letter));
            (number.len() <= NUMBER_BYTES_MAX && number.parse::<f64>().is_ok()).then_some("integer number")?
        };
        Some(Comparison { member, operator, types })
    }
}
