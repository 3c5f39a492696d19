//! Recognizes a `user` line that says no more than `requirepass` can.

use ringkv_acl::user::hash_of;

/// The rules that such a line has, each in all its spellings.
const NEEDED: [&[&str]; 3] = [&["on"], &["~*", "allkeys", "%rw~*"], &["+@all", "allcommands"]];
/// Rules that only some versions write.
const OPTIONAL: [&str; 5] = ["&*", "allchannels", "alldbs", "sanitize-payload", "skip-sanitize-payload"];

/// A default user who may do everything.
#[derive(PartialEq, Eq)]
pub(super) enum DefaultUser {
    Open,
    /// The hash of its only password.
    Protected(Vec<u8>),
}

impl DefaultUser {
    pub(super) fn with(password: &str) -> DefaultUser {
        DefaultUser::Protected(hash_of(password.as_bytes()))
    }

    /// From the values of a `user` line. None: they name another user, a restriction or several passwords.
    pub(super) fn of(values: &[String]) -> Option<DefaultUser> {
        let (name, rules) = values.split_first()?;
        let is_among = |rule: &str, words: &[&str]| words.iter().any(|word| word.eq_ignore_ascii_case(rule));
        if name != "default" || !NEEDED.iter().all(|words| rules.iter().any(|rule| is_among(rule, words))) {
            return None;
        }
        let mut others = rules.iter().filter(|rule| !is_among(rule, &OPTIONAL) && !NEEDED.iter().any(|words| is_among(rule, words)));
        let (Some(login), None) = (others.next(), others.next()) else { return None };
        match login.split_at_checked(1)? {
            ("#", hash) => Some(DefaultUser::Protected(hash.into())),
            (">", password) => Some(DefaultUser::with(password)),
            _ => login.eq_ignore_ascii_case("nopass").then_some(DefaultUser::Open),
        }
    }
}
