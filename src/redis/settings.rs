//! The settings of the Redis port: what CONFIG GET shows, CONFIG SET changes and CONFIG REWRITE keeps.
//!
//! Each has a row in `settings/table.rs`. All cores have all of them: their texts in `Settings`, and what code reads at each command in a
//! plain cell of `SettingValues`, which the row names. Defaults stand in the table alone.
//!
//! To add one: a row; and if code reads it, a field of `SettingValues`, as in
//! `setting("slowlog-max-len", Number(0, i64::MAX), "128", Cell(|values| &values.slowlog_len_max))`.

mod table;

use crate::cores::words::Pairs;
use ringkv_keyspace::databases::Databases;
use ringkv_keyspace::messages::coded::Coded;
use ringkv_keyspace::values::{OutputLimit, OutputLimits, SettingValues};
use ringkv_runtime::node::NodeInfo;
use ringkv_wire::number::parse_i64;
use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
pub(crate) use table::{ALIASES, SETTINGS};

/// What a setting's text may be.
enum Allowed {
    /// A whole number within bounds.
    Number(i64, i64),
    /// Bytes within bounds, with a unit or without.
    Bytes(i64, i64),
    YesNo,
    /// One of these words.
    OneOf(&'static [&'static str]),
    Text,
    /// A function gets the text that was, and the new one, and gives what is shown from now on.
    Checked(fn(&str, &str) -> Result<String, Refusal>),
}

type Refusal = Cow<'static, str>;

/// Where a setting's value lies.
enum Home {
    /// Only its text is kept: it tunes what a node does not have, or does by itself.
    Nowhere,
    Cell(fn(&SettingValues) -> &Cell<i64>),
    /// This is called with each new text and its number.
    Told(fn(&Databases, &str, i64)),
    /// It cannot be changed, and is as the table says.
    Fixed,
    /// It cannot be changed, and the node knows it.
    Fact(fn(&NodeInfo) -> String),
}

pub(crate) struct Setting {
    pub(crate) name: &'static str,
    kind: Allowed,
    default: &'static str,
    home: Home,
}

const fn setting(name: &'static str, kind: Allowed, default: &'static str, home: Home) -> Setting {
    Setting { name, kind, default, home }
}

impl Setting {
    fn can_change(&self) -> bool {
        !matches!(self.home, Home::Fixed | Home::Fact(_))
    }

    /// A new text as it will be shown, and its number.
    fn check(&self, before: &str, text: &str) -> Result<(String, i64), Refusal> {
        let within = |number: i64, least: i64, most: i64| match number {
            number if (least..=most).contains(&number) => Ok((number.to_string(), number)),
            _ => Err(format!("argument must be between {least} and {most} inclusive").into()),
        };
        match &self.kind {
            Allowed::Number(least, most) => {
                within(parse_i64(text.as_bytes()).ok_or("argument couldn't be parsed into an integer")?, *least, *most)
            }
            Allowed::Bytes(least, most) => within(bytes_of(text).ok_or("argument must be a memory value")?, *least, *most),
            Allowed::YesNo if text.eq_ignore_ascii_case("yes") => Ok(("yes".to_owned(), 1)),
            Allowed::YesNo if text.eq_ignore_ascii_case("no") => Ok(("no".to_owned(), 0)),
            Allowed::YesNo => Err("argument must be 'yes' or 'no'".into()),
            Allowed::OneOf(words) => match words.iter().position(|word| word.eq_ignore_ascii_case(text)) {
                Some(at) => Ok((words[at].to_owned(), at as i64)),
                None => Err(format!("argument(s) must be one of the following: {}", words.join(", ")).into()),
            },
            Allowed::Text => Ok((text.to_owned(), 0)),
            Allowed::Checked(check) => check(before, text).map(|text| (text, 0)),
        }
    }
}

/// A size as in a configuration of Redis: `100mb` are of 1024 bytes each twice, `100m` of 1000.
fn bytes_of(text: &str) -> Option<i64> {
    let digits = text.len() - text.trim_start_matches(|letter: char| letter.is_ascii_digit()).len();
    let unit = match text[digits..].to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" => 1000,
        "kb" => 1 << 10,
        "m" => 1_000_000,
        "mb" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" => 1 << 30,
        _ => return None,
    };
    text[..digits].parse::<i64>().ok()?.checked_mul(unit)
}

/// Who gave a setting its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Default,
    /// A flag or the configuration file.
    Operator,
    /// CONFIG SET, perhaps before a restart.
    Client,
}

/// What a setting says now.
struct Current {
    text: String,
    giver: Source,
    /// What the operator gave, which holds again after a restart.
    given: Option<String>,
}

/// See the head of this file.
pub(crate) struct Settings {
    databases: Rc<Databases>,
    pub values: Rc<SettingValues>,
    rows: RefCell<Vec<Current>>,
    /// How often one was changed here; and the term and that count of the first group's leader, as of the last `adopt`.
    changes: Cell<u64>,
    adopted: Cell<(u64, u64)>,
}

/// The row of a name, also of one that older versions of Redis had.
fn find(name: &str) -> Option<usize> {
    let name = name.to_ascii_lowercase();
    let name = ALIASES.iter().find(|(alias, _)| *alias == name).map_or(&name[..], |(_, name)| name);
    SETTINGS.iter().position(|setting| setting.name == name)
}

fn refusal(name: &str, why: &str) -> String {
    format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}")
}

impl Settings {
    /// All have their defaults.
    pub(crate) fn new(databases: &Rc<Databases>) -> Settings {
        let row = |setting: &Setting| Current { text: setting.default.to_owned(), giver: Source::Default, given: None };
        let (values, rows) = (databases.shared.values.clone(), RefCell::new(SETTINGS.iter().map(row).collect()));
        let settings = Settings { databases: databases.clone(), values, rows, changes: Cell::new(0), adopted: Cell::default() };
        settings.settle();
        settings
    }

    /// Gives all settings their defaults.
    fn settle(&self) {
        for (at, setting) in SETTINGS.iter().enumerate().filter(|(_, setting)| setting.can_change()) {
            let (text, number) = setting.check("", setting.default).expect("a default is allowed");
            self.put(at, text, number, Source::Default);
        }
    }

    /// Changes settings, all or none of them.
    ///
    /// # Errors
    /// The answer to CONFIG SET.
    pub(crate) fn change(&self, pairs: &[(String, String)], giver: Source) -> Result<(), String> {
        let (mut places, mut first) = (Vec::new(), None);
        for (name, text) in pairs {
            let at = find(name).ok_or_else(|| format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'"))?;
            let is_same = || self.text(at).eq_ignore_ascii_case(text);
            if places.contains(&at) {
                first = first.or_else(|| Some(refusal(name, "duplicate parameter")));
            } else if !(SETTINGS[at].can_change() || matches!(SETTINGS[at].home, Home::Fixed) && is_same()) {
                first = first.or_else(|| Some(refusal(name, "can't set immutable config")));
            }
            places.push(at);
        }
        first.map_or(Ok(()), Err)?;
        let mut checked = Vec::new();
        for (at, (name, text)) in places.into_iter().zip(pairs) {
            let (text, number) = SETTINGS[at].check(&self.text(at), text).map_err(|why| refusal(name, &why))?;
            checked.push((at, text, number));
        }
        for (at, text, number) in checked {
            self.put(at, text, number, giver);
        }
        Ok(())
    }

    fn put(&self, at: usize, text: String, number: i64, giver: Source) {
        match SETTINGS[at].home {
            Home::Cell(cell) => cell(&self.values).set(number),
            Home::Told(tell) => tell(&self.databases, &text, number),
            Home::Nowhere | Home::Fixed | Home::Fact(_) => {}
        }
        let row = &mut self.rows.borrow_mut()[at];
        if giver == Source::Operator {
            row.given = Some(text.clone());
        }
        (row.text, row.giver) = (text, giver);
        self.changes.update(|changes| changes + 1);
    }

    /// A flag or the configuration file says what this one is.
    pub(crate) fn is_given(&self, name: &str) -> bool {
        find(name).is_some_and(|at| self.rows.borrow()[at].given.is_some())
    }

    /// The text of a setting.
    pub(crate) fn text_of(&self, name: &str) -> String {
        find(name).map_or_else(String::new, |at| self.text(at))
    }

    fn text(&self, at: usize) -> String {
        self.rows.borrow()[at].text.clone()
    }

    /// What the leader of the first group tells all nodes in `term`: those that differ from their defaults.
    pub(crate) fn shared(&self, term: u64) -> Vec<u8> {
        let rows = self.rows.borrow();
        let given = rows.iter().zip(SETTINGS).filter(|(row, setting)| row.giver != Source::Default && setting.can_change());
        ((term, self.changes.get()), given.map(|(row, setting)| (setting.name.to_owned(), row.text.clone())).collect::<Pairs>()).encoded()
    }

    /// Takes those, unless it has newer ones.
    pub(crate) fn adopt(&self, bytes: &[u8]) {
        if Coded::decode(bytes).is_ok_and(|version: (u64, u64)| version > self.adopted.get())
            && let Ok((version, pairs)) = <((u64, u64), Pairs)>::decode(bytes)
        {
            self.adopted.set(version);
            self.settle();
            for pair in pairs.chunks(1) {
                // One that this version does not know has no effect.
                let _ = self.change(pair, Source::Client);
            }
        }
    }

    /// Whether a replica may answer without a link to its leader. It may not until this node has got the cluster's settings.
    pub(crate) fn serves_stale(&self) -> bool {
        self.values.serves_stale.get() == 1 && self.adopted.get() != (0, 0)
    }

    /// All that can be changed.
    pub(crate) fn all(&self) -> Pairs {
        let rows = self.rows.borrow();
        let changeable = rows.iter().zip(SETTINGS).filter(|(_, setting)| setting.can_change());
        changeable.map(|(row, setting)| (setting.name.to_owned(), row.text.clone())).collect()
    }

    /// What CONFIG REWRITE keeps: what clients have changed. Also the names of those that it cannot keep, since flags or the configuration
    /// file say something else.
    pub(crate) fn changed(&self) -> (Pairs, Vec<&'static str>) {
        let (mut kept, mut lost) = (Pairs::new(), Vec::new());
        for (row, setting) in self.rows.borrow().iter().zip(SETTINGS).filter(|(row, _)| row.giver == Source::Client) {
            match &row.given {
                Some(given) if *given != row.text => lost.push(setting.name),
                Some(_) => {}
                None if row.text == setting.default => {}
                None => kept.push((setting.name.to_owned(), row.text.clone())),
            }
        }
        (kept, lost)
    }

    /// All settings as CONFIG GET shows them, those with an older name under both.
    pub(crate) fn shown(&self, node: &NodeInfo) -> Vec<(&'static str, String)> {
        let show = |(at, setting): (usize, &Setting)| match setting.home {
            Home::Fact(ask) => ask(node),
            _ => self.text(at),
        };
        let mut all: Vec<_> = SETTINGS.iter().enumerate().map(|row| (row.1.name, show(row))).collect();
        for (alias, name) in ALIASES {
            let text = all.iter().find(|(known, _)| known == name).map_or(String::new(), |(_, text)| text.clone());
            all.push((alias, text));
        }
        all
    }
}
