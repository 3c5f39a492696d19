//! Rule F5: a request reaches every host that has begun before its last answer came.

use crate::Planted;
use std::collections::BTreeMap;

/// Asks the hosts of the roster. Then it reads the roster again, and asks the newcomers, until there are none.
///
/// # Errors
/// The first one of `roster` or `ask`.
pub async fn ask_all<Host: Ord, Answer, Error, Roster, Asked>(
    roster: impl Fn() -> Roster,
    ask: impl Fn(Vec<Host>) -> Asked,
    planted: Option<Planted>,
) -> Result<BTreeMap<Host, Answer>, Error>
where
    Roster: Future<Output = Result<Vec<Host>, Error>>,
    Asked: Future<Output = Result<BTreeMap<Host, Answer>, Error>>,
{
    let mut all = BTreeMap::new();
    loop {
        let left = Vec::from_iter(roster().await?.into_iter().filter(|host| !all.contains_key(host)));
        if left.is_empty() || !all.is_empty() && Planted::RosterReadFirst.is_in(planted) {
            return Ok(all);
        }
        all.extend(ask(left).await?);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::future::ready;
    use std::task::{Context, Poll, Waker};

    /// The hosts that answer, each with its round. One more host begins during each of the first two rounds.
    fn answered(planted: Option<Planted>) -> Vec<(u8, u8)> {
        let rounds = Cell::new(0);
        let roster = || ready(Ok::<_, ()>(Vec::from_iter(0..2 + rounds.get().min(2))));
        let ask = |hosts: Vec<u8>| {
            let round = rounds.replace(rounds.get() + 1);
            ready(Ok(hosts.into_iter().map(|host| (host, round)).collect()))
        };
        let asked = std::pin::pin!(ask_all(roster, ask, planted)).poll(&mut Context::from_waker(Waker::noop()));
        let Poll::Ready(Ok(all)) = asked else { panic!("nothing waits or fails") };
        all.into_iter().collect()
    }

    #[test]
    fn a_host_that_begins_while_others_answer_is_asked_too() {
        assert_eq!(answered(None), [(0, 0), (1, 0), (2, 1), (3, 2)]);
        assert_eq!(answered(Some(Planted::RosterReadFirst)), [(0, 0), (1, 0)]);
    }
}
