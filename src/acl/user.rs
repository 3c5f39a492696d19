//! One user: its passwords, its selectors, and the rules that change them.

use super::commands::READ;
use super::meter::Use;
use super::rights::Places;
use super::selector::{AclRequest, Denial, Place, SYNTAX, Selector, add_once, has_blank};
use ringkv_base::limits::USER_BYTES_MAX;

const NAME_BYTES_MAX: usize = 256;
const BAD_HASH: &str = "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters";

const MAX_REQUESTS: &str = "maxrequests:";
const MAX_BYTES: &str = "maxbytes:";
const BAD_RATE: &str = "A limit is a whole number above 0 for each second, as in maxrequests:5000 and maxbytes:10MiB, or none";
/// Each unit with its spellings.
type Units = &'static [(u64, &'static [&'static str])];
const REQUEST_UNITS: Units = &[(1, &[""]), (1000, &["k"]), (1_000_000, &["m"])];
const BYTE_UNITS: Units =
    &[(1, &["", "b"]), (1 << 10, &["k", "kb", "kib"]), (1 << 20, &["m", "mb", "mib"]), (1 << 30, &["g", "gb", "gib"])];

/// 0 stands for `none`.
fn rate_of(text: &[u8], units: Units) -> Result<u64, &'static str> {
    if text == b"none" {
        return Ok(0);
    }
    let (digits, unit) = text.split_at(text.iter().take_while(|byte| byte.is_ascii_digit()).count());
    let (factor, _) = units.iter().find(|(_, names)| names.iter().any(|name| name.as_bytes() == unit)).ok_or(BAD_RATE)?;
    ringkv_command::streams::stream::number(digits).and_then(|number| number.checked_mul(*factor)).filter(|rate| *rate > 0).ok_or(BAD_RATE)
}

/// SHA-256 in hexadecimal digits, as Redis keeps a password.
pub fn hash_of(password: &[u8]) -> Vec<u8> {
    let digest = ring::digest::digest(&ring::digest::SHA256, password);
    digest.as_ref().iter().flat_map(|byte| [byte >> 4, byte & 15]).map(|digit| b"0123456789abcdef"[usize::from(digit)]).collect()
}

/// See the module.
#[derive(Clone, Debug)]
pub struct User {
    pub name: Vec<u8>,
    pub(crate) is_on: bool,
    pub takes_any_password: bool,
    pub hashes: Vec<Vec<u8>>,
    /// Only kept: what RESTORE gets is always checked.
    skips_sanitizing: bool,
    /// The first one has the rules outside of parentheses.
    pub selectors: Vec<Selector>,
    /// For each second; 0: no limit.
    pub limits: Use,
}

impl User {
    /// It is off and may do nothing. `has_all_channels`: what `acl-pubsub-default` says.
    pub fn new(name: &[u8], has_all_channels: bool) -> User {
        let (hashes, selectors) = (Vec::new(), vec![Selector::new(has_all_channels)]);
        User {
            name: name.to_vec(),
            is_on: false,
            takes_any_password: false,
            hashes,
            skips_sanitizing: false,
            selectors,
            limits: Use::default(),
        }
    }

    /// The same user with more rules. A selector may stand in several words.
    ///
    /// # Errors
    /// In the words of Redis.
    pub fn with<'a>(mut self, mut words: impl Iterator<Item = &'a [u8]>, has_all_channels: bool) -> Result<User, String> {
        if has_blank(&self.name) {
            return Err("Usernames can't contain spaces or null characters".to_owned());
        }
        if !(1..=NAME_BYTES_MAX).contains(&self.name.len()) {
            return Err(format!("A username has 1 to {NAME_BYTES_MAX} bytes"));
        }
        let (mut bytes, too_long) = (0, || "The rules of a user have at most 64 KiB".to_owned());
        while let Some(word) = words.next() {
            let mut rule = word.to_vec();
            while rule.starts_with(b"(") && !rule.ends_with(b")") {
                let unmatched = || format!("Unmatched parenthesis in acl selector starting at '{}'.", String::from_utf8_lossy(word));
                rule.push(b' ');
                rule.extend(words.next().ok_or_else(unmatched)?);
            }
            bytes += rule.len() + 1;
            if bytes > USER_BYTES_MAX {
                return Err(too_long());
            }
            let shown = String::from_utf8_lossy(if rule.starts_with(b"<") { b"<..." } else { &rule });
            self.apply(&rule, has_all_channels).map_err(|why| format!("Error in ACL SETUSER modifier '{shown}': {why}"))?;
        }
        if self.text().len() >= USER_BYTES_MAX { Err(too_long()) } else { Ok(self) }
    }

    fn apply(&mut self, rule: &[u8], has_all_channels: bool) -> Result<(), &'static str> {
        match &rule.to_ascii_lowercase()[..] {
            [] => {}
            word @ (b"on" | b"off") => self.is_on = word == b"on",
            word @ (b"sanitize-payload" | b"skip-sanitize-payload") => self.skips_sanitizing = word.starts_with(b"skip"),
            word @ (b"nopass" | b"resetpass") => (self.takes_any_password, self.hashes) = (word == b"nopass", Vec::new()),
            b"clearselectors" => self.selectors.truncate(1),
            b"reset" => *self = User::new(&self.name, has_all_channels),
            word if word.starts_with(MAX_REQUESTS.as_bytes()) => {
                self.limits.requests = rate_of(&word[MAX_REQUESTS.len()..], REQUEST_UNITS)?
            }
            word if word.starts_with(MAX_BYTES.as_bytes()) => self.limits.bytes = rate_of(&word[MAX_BYTES.len()..], BYTE_UNITS)?,
            [sign @ (b'>' | b'<' | b'#' | b'!'), ..] => {
                let hash = if matches!(sign, b'>' | b'<') { hash_of(&rule[1..]) } else { rule[1..].to_vec() };
                if hash.len() != 64 || !hash.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f')) {
                    return Err(BAD_HASH);
                }
                if matches!(sign, b'>' | b'#') {
                    add_once(&mut self.hashes, &hash);
                    self.takes_any_password = false;
                } else {
                    let at = self.hashes.iter().position(|known| *known == hash);
                    self.hashes.remove(at.ok_or("The password you are trying to remove from the user does not exist")?);
                }
            }
            [b'(', .., b')'] => {
                let mut selector = Selector::new(has_all_channels);
                for word in words_of(&rule[1..rule.len() - 1]) {
                    // In the user's text it would end the selector.
                    if word.ends_with(b")") { Err(SYNTAX) } else { selector.apply(word) }?;
                }
                self.selectors.push(selector);
            }
            _ => self.selectors[0].apply(rule)?,
        }
        Ok(())
    }

    pub fn flags(&self) -> Vec<&'static str> {
        let sanitizing = if self.skips_sanitizing { "skip-sanitize-payload" } else { "sanitize-payload" };
        [Some(if self.is_on { "on" } else { "off" }), self.takes_any_password.then_some("nopass"), Some(sanitizing)]
            .into_iter()
            .flatten()
            .collect()
    }

    pub fn limit_rules(&self) -> Vec<String> {
        let limits = [(MAX_REQUESTS, self.limits.requests), (MAX_BYTES, self.limits.bytes)];
        limits.into_iter().filter(|(_, rate)| *rate > 0).map(|(name, rate)| format!("{name}{rate}")).collect()
    }

    /// Its rules for the audit log, without the hashes of its passwords.
    pub(crate) fn public_text(&self) -> String {
        String::from_utf8_lossy(&User { hashes: Vec::new(), ..self.clone() }.text()).into_owned()
    }

    /// The rules that make it, as in an aclfile.
    pub(crate) fn text(&self) -> Vec<u8> {
        let mut words: Vec<Vec<u8>> = self.flags().into_iter().map(Vec::from).collect();
        words.extend(self.hashes.iter().map(|hash| [b"#", &hash[..]].concat()));
        words.extend(self.limit_rules().into_iter().map(Vec::from));
        words.push(self.selectors[0].text());
        words.extend(self.selectors[1..].iter().map(|selector| [b"(", &selector.text()[..], b")"].concat()));
        words.join(&b' ')
    }

    /// Its line of an aclfile.
    pub fn line(&self) -> Vec<u8> {
        [b"user ", &self.name[..], b" ", &self.text()].concat()
    }

    /// Hashes are compared in constant time.
    pub fn has_password(&self, password: &[u8]) -> bool {
        let given = blake3::hash(&hash_of(password));
        self.hashes.iter().any(|hash| blake3::hash(hash) == given)
    }

    /// Allows a request if, in each place that it reaches, one selector allows all of it.
    ///
    /// `strict` gives the names of the strict namespaces for `Places::Ordered` or `History`. A removed one has an empty name.
    #[inline]
    pub fn check(&self, acl_request: AclRequest<'_>, strict: impl FnOnce(Places) -> Vec<String>) -> Result<(), Denial> {
        let place = match acl_request.right.places {
            Places::None => Place::None,
            Places::Selected => Place::In(acl_request.namespace),
            Places::Databases => Place::In(None),
            Places::Everywhere => Place::Everywhere,
            places @ (Places::Ordered | Places::History) => {
                strict(places).iter().try_for_each(|name| self.check_in(acl_request, Place::In(Some(name))))?;
                Place::In(None)
            }
        };
        self.check_in(acl_request, place)
    }

    /// Whether the user may know the name of a key in a namespace, or else in the databases. Without a key: all names there.
    pub fn sees(&self, namespace: Option<&str>, key: Option<&[u8]>) -> bool {
        self.selectors.iter().any(|selector| selector.covers(Place::In(namespace), key, 0))
    }

    pub fn sees_all_names(&self) -> bool {
        self.selectors.iter().any(|selector| selector.covers(Place::Everywhere, None, 0))
    }

    pub fn reads_everything(&self) -> bool {
        self.selectors.iter().any(|selector| selector.covers(Place::Everywhere, None, READ))
    }

    pub fn may_monitor(&self) -> bool {
        self.selectors.iter().any(|selector| selector.covers(Place::Everywhere, None, READ) && selector.allows_command("monitor"))
    }

    /// An administrator can give himself any right.
    pub fn is_administrator(&self) -> bool {
        self.selectors.iter().any(|selector| selector.places.is_empty() && selector.allows_command("acl|setuser"))
    }

    #[inline]
    fn check_in(&self, acl_request: AclRequest<'_>, place: Place<'_>) -> Result<(), Denial> {
        let mut highest = Denial::Command;
        for selector in &self.selectors {
            let Err(denial) = selector.check(acl_request, place) else { return Ok(()) };
            highest = highest.max(denial);
        }
        Err(highest)
    }
}

pub(super) fn words_of(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty())
}
