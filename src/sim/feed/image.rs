//! All data of one cut. Two images are compared by their elements and deadlines, however their clusters store them.

use super::link::{Link, bytes_of, number_of};
use crate::clients::workload::FIRST_NAMESPACE;
use crate::conflicts::until_true;
use crate::stress::reply::{Reply, shown};
use crate::stress::writer::{Command, Word, command};
use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::time::WallMs;
use ringkv_client::Answer;
use ringkv_command::migrate::piece::{Cut, ITEMS_MAX, Item, Progress};
use ringkv_command::migrate::rows::{Part, read_row};
use ringkv_feed::anchor::Anchor;
use ringkv_feed::id::Id;
use ringkv_feed::state::Point;
use ringkv_feed::switch::parse_history;
use std::collections::BTreeMap;

/// The clocks of nodes that serve differ from a client's by less than this.
const CLOCKS_AGREE_MS: u64 = 1_000;
/// So many keys are loaded in one pipeline.
const LOADED_TOGETHER: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Home {
    Database(i64),
    Namespace,
}

#[derive(Default)]
struct Value {
    piece: Vec<u8>,
    deadline_ms: WallMs,
}

#[derive(Default)]
pub(super) struct Image {
    /// Only a base has these two.
    pub point: Point,
    pub anchor: Anchor,
    /// It has all that expires after this time.
    whole_from_ms: WallMs,
    functions: Word,
    keys: BTreeMap<(Home, Word), Value>,
}

fn put_at(whole: &mut Vec<u8>, offset: u64, bytes: &[u8]) {
    let range = offset as usize..offset as usize + bytes.len();
    whole.resize(whole.len().max(range.end), 0);
    whole[range].copy_from_slice(bytes);
}

impl Value {
    /// What is left of it at a time. Slices are joined, and only a list keeps its order.
    fn elements(&self, now_ms: WallMs) -> Result<Vec<Word>, Malformed> {
        let has_passed = |deadline_ms| (1..=now_ms).contains(&deadline_ms);
        let (mut reader, mut all, mut list, mut text, mut filter) = (Reader::new(&self.piece), Vec::new(), Vec::new(), None, Vec::new());
        while !reader.is_empty() && !has_passed(self.deadline_ms) {
            let rest = reader.rest();
            match Item::read(&mut reader)? {
                Item::String(bytes) => text = Some(bytes.to_vec()),
                Item::Slice { len, offset, bytes } => put_at(text.get_or_insert_with(|| vec![0; len as usize]), offset, bytes),
                Item::FilterSlice { offset, bytes } => put_at(&mut filter, offset, bytes),
                Item::Field { deadline_ms, .. } if has_passed(deadline_ms) => {}
                Item::ListValue(value) => list.push([b"value ", value].concat()),
                _ => all.push(rest[..rest.len() - reader.rest().len()].to_vec()),
            }
        }
        all.sort_unstable();
        all.extend(list.into_iter().chain(text).chain(filter.iter().rposition(|byte| *byte != 0).map(|last| filter[..=last].to_vec())));
        if !all.is_empty() {
            all.push(format!("deadline {}", self.deadline_ms).into());
        }
        Ok(all)
    }

    /// The commands that store it. They can be repeated from the first one.
    fn commands(&self, key: &[u8]) -> Vec<Command> {
        let (mut rest, mut progress, mut all) = (&self.piece[..], Progress::default(), Vec::new());
        while let Ok(cut) = Cut::of(rest, ITEMS_MAX) {
            all.extend(progress.commands(key, self.deadline_ms, &cut));
            progress.add(&cut);
            rest = &rest[cut.bytes.len()..];
        }
        all.iter_mut().for_each(|words| words.insert(4, "absttl".into()));
        all
    }
}

impl Image {
    /// The data of a source, with its position in the feed.
    pub(super) async fn base(link: &mut Link) -> Result<Image, String> {
        Image::take(link, "cut begin feed").await
    }

    /// The data of a cluster in any role.
    pub(super) async fn of(link: &mut Link) -> Result<Image, String> {
        let image = Image::take(link, "cut begin").await?;
        Ok(Image { functions: bytes_of(&link.say("function dump").await?)?.into(), ..image })
    }

    async fn take(link: &mut Link, line: &str) -> Result<Image, String> {
        loop {
            let taken = async {
                let begun = link.say(line).await?;
                let id = number_of(&begun.items()[0])?;
                let image = Image::read(link, id, begun.items()).await;
                link.say(&format!("cut end {id}")).await.and(image)
            };
            match taken.await {
                Err(why) if why.starts_with("NOCUT") => link.ports.pause(2).await,
                other => return other,
            }
        }
    }

    async fn read(link: &mut Link, id: i64, begun: &[Reply]) -> Result<Image, String> {
        let mut image = Image { whole_from_ms: link.ports.io.wall_ms() + CLOCKS_AGREE_MS, ..Image::default() };
        if let [_, _, _, history, at, functions, anchor, _] = begun {
            image.anchor = Anchor::parse(bytes_of(anchor)?).ok_or("a base has no anchor")?;
            let (history, id) = parse_history(bytes_of(history)?).zip(Id::parse(bytes_of(at)?)).ok_or("a base has no position")?;
            (image.point, image.functions) = (Point { history, id }, bytes_of(functions)?.into());
        }
        for part in begun[1].items() {
            let [number, name, host, index] = part.items() else { return Err(format!("a cut has the part {part:?}")) };
            let home = if bytes_of(name)?.is_empty() { Home::Database(number_of(number)?) } else { Home::Namespace };
            let (host, index, mut rows) = (number_of(host)?, number_of(index)?, Vec::new());
            for piece in 0.. {
                match bytes_of(&link.say(&format!("cut read {id} {host} {index} {piece}")).await?)? {
                    [] => break,
                    more => rows.extend_from_slice(more),
                }
            }
            let mut rows = Reader::new(&rows);
            while !rows.is_empty() {
                let (part, row) = read_row(&mut rows).map_err(|why| why.to_string())?;
                let value = image.keys.entry((home, row.key.into())).or_default();
                if matches!(part, Part::Whole | Part::First) && !value.piece.is_empty() {
                    return Err(format!("a cut has {} twice", shown(row.key)));
                }
                value.piece.extend_from_slice(row.value);
                value.deadline_ms = row.deadline_ms;
            }
        }
        Ok(image)
    }

    /// Replaces all data of a cluster whose role is `loading`.
    pub(super) async fn load(&self, link: &mut Link) -> Result<(), String> {
        link.say("flushall").await?;
        link.insist(&[vec!["function".into(), "restore".into(), self.functions.clone(), "flush".into()]]).await?;
        let keys = Vec::from_iter(&self.keys);
        for keys in keys.chunk_by(|one, other| one.0.0 == other.0.0).flat_map(|keys| keys.chunks(LOADED_TOGETHER)) {
            let commands = Vec::from_iter(keys.iter().flat_map(|((_, key), value)| value.commands(key)));
            if let Home::Database(number) = keys[0].0.0 {
                link.insist(&[vec![command(&format!("select {number}"))], commands, vec![command("select 0")]].concat()).await?;
            } else {
                link.ports.make_namespace().await?;
                until_true(&link.ports.io, async || load_namespace(link, &commands).await).await?;
            }
        }
        Ok(())
    }

    /// Names the first difference between a source's data and a mirror's.
    pub(super) fn compare(&self, mirror: &Image) -> Result<(), String> {
        let now_ms = self.whole_from_ms.max(mirror.whole_from_ms);
        for place in self.keys.keys().chain(mirror.keys.keys().filter(|place| !self.keys.contains_key(place))) {
            let elements =
                |image: &Image| image.keys.get(place).unwrap_or(&Value::default()).elements(now_ms).map_err(|why| why.to_string());
            let (ours, theirs) = (elements(self)?, elements(mirror)?);
            if ours != theirs {
                let at = ours.iter().zip(&theirs).take_while(|(one, other)| one == other).count();
                let show = |all: &[Word]| format!("`{}` of {}", all.get(at).map(|word| shown(word)).unwrap_or_default(), all.len());
                let (id, key, ours, theirs) = (self.point.id, shown(&place.1), show(&ours), show(&theirs));
                return Err(format!(
                    "the data differs at {id}: element {at} of {key} in {:?} is {ours}, but {theirs} at the mirror",
                    place.0
                ));
            }
        }
        if self.functions == mirror.functions { Ok(()) } else { Err(format!("the functions differ at {}", self.point.id)) }
    }
}

async fn load_namespace(link: &Link, commands: &[Command]) -> Result<(), String> {
    let mut quiet = link.ports.open_native().await?;
    for words in commands {
        let words = Vec::from_iter(words.iter().map(Vec::as_slice)).into();
        match quiet.ask(FIRST_NAMESPACE + 1, ringkv_wire::command::Command::NamespaceCall { words }).await? {
            Ok(Answer::Called(called)) => drop(called.data().map_err(|why| why.to_string())?),
            other => return Err(format!("loading a namespace gave {other:?}")),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image(items: &[Item<'_>], deadline_ms: WallMs) -> Image {
        let mut piece = Vec::new();
        items.iter().for_each(|item| item.put(&mut piece));
        Image { whole_from_ms: 5, keys: [((Home::Database(0), "k".into()), Value { piece, deadline_ms })].into(), ..Image::default() }
    }

    #[test]
    fn only_the_stored_form_and_expired_data_may_differ() {
        let equal = |one: &[Item<'_>], other: &[Item<'_>]| image(one, 0).compare(&image(other, 0)).is_ok();
        let (text, field) = ([Item::String(b"\0a\0")], |deadline_ms| [Item::Field { name: b"f", value: b"v", deadline_ms }]);
        let (up, down): ([&[u8]; 2], [&[u8]; 2]) = ([b"a", b"b"], [b"b", b"a"]);
        assert!(equal(&text, &[Item::Slice { len: 3, offset: 1, bytes: b"a" }]) && equal(&field(5), &[]));
        assert!(equal(&up.map(Item::SetMember), &down.map(Item::SetMember)));
        assert!(!equal(&up.map(Item::ListValue), &down.map(Item::ListValue)) && !equal(&field(6), &field(7)));
        assert!(image(&text, 6).compare(&image(&text, 7)).is_err());
        assert_eq!([5, 6].map(|deadline_ms| Image::default().compare(&image(&text, deadline_ms)).is_ok()), [true, false]);
    }
}
