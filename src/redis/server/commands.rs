//! COMMAND: the table as clients ask for it.

use ringkv_command::db::{Done, SYNTAX};
use ringkv_command::keys::glob::{self, fits};
use ringkv_command::table::docs::{put_docs, tips};
use ringkv_command::table::key_groups::put_flags;
use ringkv_command::table::words::{WORDS, named, row_of, words_of};
use ringkv_command::table::{Action, CommandSpec, Flag, TABLE};
use ringkv_wire::resp::{Answer, Args};

/// COMMAND and its words.
pub(crate) fn command(row: &CommandSpec, args: Args<'_>, answer: &mut Answer<'_>) -> Done {
    let asked = args.from(2);
    match row.action {
        Action::CommandCount => answer.count(TABLE.len()),
        Action::CommandInfo if !asked.is_empty() => {
            answer.array(asked.len());
            for row in asked.iter().map(named) {
                match row {
                    Some(row) => put_row(row, answer),
                    None => answer.null_array(),
                }
            }
        }
        Action::CommandDocs => {
            let rows: Vec<&CommandSpec> = if asked.is_empty() { TABLE.iter().collect() } else { asked.iter().filter_map(named).collect() };
            answer.map(rows.len());
            rows.into_iter().for_each(|row| put_docs(row, answer));
        }
        Action::CommandList => {
            let rows = TABLE.iter().chain(WORDS);
            let rows: Vec<&CommandSpec> = match asked.len() {
                0 => rows.collect(),
                3 if asked.is(0, "filterby") => {
                    let fits = filter(asked)?;
                    rows.filter(|row| fits(row)).collect()
                }
                _ => return Err(SYNTAX.into()),
            };
            answer.array(rows.len());
            rows.into_iter().for_each(|row| answer.bulk(row.name.as_bytes()));
        }
        Action::CommandGetkeys | Action::CommandGetkeysandflags => {
            return keys(asked, row.action == Action::CommandGetkeysandflags, answer);
        }
        _ => {
            answer.array(TABLE.len());
            TABLE.iter().for_each(|row| put_row(row, answer));
        }
    }
    Ok(())
}

type Filter<'a> = Box<dyn Fn(&CommandSpec) -> bool + 'a>;

/// What `FILTERBY` lets through. There are no modules.
fn filter(asked: Args<'_>) -> Result<Filter<'_>, &'static str> {
    match () {
        () if asked.is(1, "module") => Ok(Box::new(|_| false)),
        () if asked.is(1, "aclcat") => Ok(Box::new(move |row| row.categories().any(|category| asked.is(2, category)))),
        () if asked.is(1, "pattern") => {
            glob::check(&asked[2])?;
            let pattern = asked[2].to_ascii_lowercase();
            Ok(Box::new(move |row| fits(&pattern, row.name.as_bytes())))
        }
        () => Err(SYNTAX),
    }
}

fn keys(asked: Args<'_>, with_flags: bool, answer: &mut Answer<'_>) -> Done {
    let row = row_of(asked).filter(|row| !row.has_words || asked.len() < 2).ok_or("ERR Invalid command specified")?;
    if row.key_groups.is_empty() {
        return Err("ERR The command has no key arguments".into());
    }
    if !row.takes(asked.len()) {
        return Err("ERR Invalid number of arguments specified for command".into());
    }
    let keys = row.keys_with_flags(asked);
    if keys.is_empty() && !row.has_flag(Flag::NoMandatoryKeys) {
        return Err("ERR Invalid arguments specified for command".into());
    }
    answer.array(keys.len());
    for (place, flags) in keys {
        if with_flags {
            answer.array(2);
        }
        answer.bulk(&asked[place]);
        if with_flags {
            put_flags(flags, answer);
        }
    }
    Ok(())
}

fn put_row(row: &CommandSpec, answer: &mut Answer<'_>) {
    let (categories, tips, words) = (row.categories(), tips(row), words_of(row));
    answer.array(10);
    answer.bulk(row.name.as_bytes());
    answer.int(row.arity.into());
    put_flags(row.flags, answer);
    [row.keys.0, row.keys.1, row.keys.2].into_iter().for_each(|place| answer.int(place.into()));
    put_flags(&categories.map(|name| format!("@{name}")).collect::<Vec<_>>().join(" "), answer);
    let tips: Vec<&str> = tips.collect();
    answer.set(tips.len());
    tips.iter().for_each(|tip| answer.bulk(tip.as_bytes()));
    row.put_key_groups(answer);
    if words.is_empty() {
        answer.set(0);
    } else {
        answer.array(words.len());
        words.iter().for_each(|word| put_row(word, answer));
    }
}
