//! One generator's part of a run that several make together.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::Range;
use std::str::FromStr;

const GENERATORS_MAX: u64 = 4096;

/// Generator `number` of `count`. Numbers begin at 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Share {
    pub number: u64,
    pub count: u64,
}

impl Default for Share {
    fn default() -> Share {
        Share { number: 1, count: 1 }
    }
}

impl Share {
    /// Its part of `0..whole`. The lengths of the parts differ by at most 1.
    pub fn range(self, whole: u64) -> Range<u64> {
        let edge = |number: u64| (u128::from(whole) * u128::from(number) / u128::from(self.count)) as u64;
        edge(self.number - 1)..edge(self.number)
    }

    pub fn part(self, whole: u64) -> u64 {
        let range = self.range(whole);
        range.end - range.start
    }
}

impl FromStr for Share {
    type Err = String;

    fn from_str(text: &str) -> Result<Share, String> {
        let share =
            text.split_once('/').and_then(|(number, count)| Some(Share { number: number.parse().ok()?, count: count.parse().ok()? }));
        let share = share.filter(|share| (1..=share.count).contains(&share.number) && share.count <= GENERATORS_MAX);
        share.ok_or_else(|| format!("a share looks like 1/4: it counts from 1, among at most {GENERATORS_MAX} generators"))
    }
}

impl TryFrom<String> for Share {
    type Error = String;

    fn try_from(text: String) -> Result<Share, String> {
        text.parse()
    }
}

impl From<Share> for String {
    fn from(share: Share) -> String {
        share.to_string()
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_cover_the_whole_once() {
        assert_eq!(["1/3", "2/3", "3/3"].map(|text| text.parse::<Share>().unwrap().range(10)), [0..3, 3..6, 6..10]);
        assert_eq!(Share { number: 7, count: 7 }.range(u64::MAX).end, u64::MAX);
        assert!(["0/2", "3/2", "1/0", "1", "a/b", "1/5000"].iter().all(|text| text.parse::<Share>().is_err()));
    }
}
