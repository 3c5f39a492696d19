//! What the client sides of a cluster's groups tell and ask each other: the words and questions of cores (`words`) that cross to another
//! group, and their bytes.
//!
//! The first group decides about settings, scripts and functions, and tells the others.

use crate::Redis;
use crate::client::Topic;
use crate::cores::words::{Greeting, News, OperatorQuestion, OperatorWord, Pairs, Question, Told, Word};
use crate::pubsub::post::HOST;
use crate::server::config::store_settings_beside;
use crate::settings::Source;
use crate::stats::facts::{Facts, Memory};
use crate::swap::{adopt_volumes, store_volumes_beside};
use ringkv_cluster::groups::FIRST;
use ringkv_engine::EngineError;
use ringkv_keyspace::messages::coded::{Coded, Decoded, coded_as, coded_enum, coded_struct};
use ringkv_keyspace::volumes::Volumes;
use std::rc::Rc;
use std::sync::Arc;

coded_enum!(Word {
    0 => Greeting(greeting),
    1 => Listeners { kind, name, count },
    2 => Message { kind, channel, text },
    3 => Missed,
    4 => Cached(news),
    5 => Configure(pairs),
    6 => Volumes(volumes),
    7 => Script { text, is_loaded },
    8 => ForgetScripts,
    9 => ForgetFunctions,
    10 => Operator(word),
    11 => Settings(bytes),
});
coded_enum!(OperatorWord { 0 => Pause { ms, is_for_all }, 1 => Unpause, 2 => Monitors { count }, 3 => Command(line) });
coded_enum!(News {
    0 => Changed { keys, by },
    1 => Read { key, clients, by },
    2 => AllVoid,
    3 => Void { to, keys },
    4 => Gone(id),
    5 => ChangedIn { volume, keys, by },
});
coded_enum!(Topic { 0 => Channel, 1 => Pattern, 2 => Shard, 3 => Prefix });
coded_enum!(Question {
    0 => Nothing,
    1 => Facts { needs_sizes },
    2 => ResetStats,
    3 => Clients(words),
    4 => Kill(words, but),
    5 => Unblock { id, is_error },
    6 => Operator(question),
    7 => Functions,
    8 => EndScript(is_function),
    9 => PassedOn,
    10 => Visit(node),
    11 => HasCalled,
    12 => Target(id),
});
coded_enum!(OperatorQuestion { 0 => Save, 1 => Copies(replicas) });
// The last two counts are unused.
coded_as!(Greeting, ((Volumes, Pairs), (u64, u64)), |it| ((it.volumes, it.settings.clone()), (0, 0)), |((volumes, settings), _)| {
    Some(Greeting { volumes, settings })
});
coded_struct!(Told { facts, text, count, codes, ..Told::default() });
coded_struct!(Facts {
    core,
    crossings,
    locks,
    outbox_rows,
    counted,
    sizes,
    memory,
    all_clients,
    clients,
    blocked,
    blocking_keys,
    group_keys,
    watched_keys,
    watching,
    tracked_keys,
    tracked_items,
    ..Facts::default()
});
coded_struct!(Memory { data, indexes, clients, samples });

impl Word {
    /// Whether the first group sends it to the others, or else one of those to the first.
    pub(crate) fn leaves_group(&self, is_first: bool) -> bool {
        match self {
            Word::Script { .. } => true,
            Word::Greeting(_) | Word::Configure(_) | Word::Volumes(_) | Word::ForgetScripts | Word::ForgetFunctions => is_first,
            _ => false,
        }
    }
}

impl Question {
    /// Whether other groups are asked it, too. Then also whether every one of them must answer.
    fn needs_all_groups(&self) -> Option<bool> {
        match self {
            Question::Functions | Question::Operator(OperatorQuestion::Save | OperatorQuestion::Copies(_)) => Some(true),
            Question::PassedOn | Question::Nothing | Question::Facts { .. } | Question::ResetStats | Question::EndScript(_) => Some(false),
            _ => None,
        }
    }
}

impl Redis {
    /// Whether this is the leader of another group than the first.
    #[inline]
    pub fn is_other_group(&self) -> bool {
        self.crossing.groups.as_ref().is_some_and(|groups| groups.me != FIRST)
    }

    /// The first group asks all others, and they ask it. A single node asks nobody.
    ///
    /// # Errors
    /// A group that must answer has no leader.
    pub(crate) async fn ask_groups(&self, question: &Question) -> Result<Told, EngineError> {
        let mut all = Told::default();
        let groups = self.crossing.groups.as_ref().filter(|groups| groups.are_several());
        let Some((groups, needs_all)) = groups.zip(question.needs_all_groups()) else { return Ok(all) };
        let asked = (groups.leading.nodes.me(), question.clone()).encoded();
        for answer in Box::pin(self.crossing.ask_partners(&asked, needs_all)).await {
            match answer.and_then(|told| Told::decode(&told).map_err(|what| format!("the answer of another group: {}", what.0))) {
                Ok(told) => all.add(told),
                Err(why) if needs_all => return Err(EngineError::Stopped(why)),
                Err(_) => {}
            }
        }
        Ok(all)
    }

    /// See `Observer::answer_group`.
    pub(crate) async fn answer_other_group(self: Rc<Redis>, asked: Vec<u8>) -> Result<Vec<u8>, EngineError> {
        let (_node, question) = <(u64, Question)>::decode(&asked).map_err(|what| EngineError::corrupt("a question", 0, what))?;
        Ok(Box::pin(self.answer_question(question)).await?.encoded())
    }

    /// See `Observer::greeting`.
    pub(crate) fn greet(&self) -> Vec<Vec<u8>> {
        if self.is_other_group() {
            return Vec::new();
        }
        let greeting = Greeting { volumes: self.databases.volumes(), settings: self.settings.all() };
        let scripts = self.shared.scripting.started().map(|scripts| scripts.texts()).unwrap_or_default();
        let scripts = scripts.into_iter().map(|(text, is_loaded)| Word::Script { text, is_loaded });
        [Word::Greeting(Arc::new(greeting)), Word::ForgetFunctions].into_iter().chain(scripts).map(|word| word.encoded()).collect()
    }

    /// See `Observer::hear_group`. What the first group decides is stored here, because this group's next leader may not reach it.
    pub(crate) fn hear_other_group(self: &Rc<Redis>, bytes: &[u8]) -> Decoded<()> {
        match Word::decode(bytes)? {
            Word::Greeting(greeting) => {
                self.take_volumes(greeting.volumes);
                self.take_settings(&greeting.settings);
            }
            Word::Configure(pairs) => self.take_settings(&pairs),
            Word::Volumes(volumes) => self.take_volumes(volumes),
            word if word.leaves_group(true) => {
                if matches!(word, Word::Script { .. }) && !self.is_other_group() {
                    word.tell_others(&self.common);
                }
                self.hear(HOST, word);
            }
            _ => {}
        }
        Ok(())
    }

    fn take_volumes(&self, volumes: Volumes) {
        if volumes != self.databases.volumes() {
            store_volumes_beside(self, &volumes);
            adopt_volumes(self, volumes);
        }
    }

    fn take_settings(&self, pairs: &[(String, String)]) {
        let known = self.settings.all();
        let changed: Vec<_> = pairs.iter().filter(|pair| !known.contains(pair)).cloned().collect();
        for pair in changed.chunks(1) {
            // One that this version does not know has no effect.
            let _ = self.settings.change(pair, Source::Client);
        }
        if !changed.is_empty() {
            store_settings_beside(self);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_keyspace::messages::coded::try_damaged;

    #[test]
    fn words_and_answers_come_back_and_damage_is_harmless() {
        let settings = vec![("timeout".to_owned(), "5".to_owned())];
        let greeting = Word::Greeting(Arc::new(Greeting { volumes: Volumes::default().swapped(0, 1), settings }));
        let message = Word::Message { kind: Topic::Channel, channel: b"c"[..].into(), text: b"hi"[..].into() };
        assert_eq!(message.encoded(), b"\x02\x00\x01c\x02hi", "as later versions read it");
        assert!(greeting.leaves_group(true) && !greeting.leaves_group(false) && !message.leaves_group(false));
        assert!(greeting.encoded().ends_with(b"\x015\0\0"), "as released nodes read it");
        let read = Word::Cached(News::Read { key: b"k"[..].into(), clients: [7, 8][..].into(), by: 9 });
        [greeting, message, read].iter().for_each(|word| try_damaged::<Word>(&word.encoded()));
        try_damaged::<Question>(&Question::Kill(Arc::new([&b"client"[..], b"kill"].into_iter().collect()), 3).encoded());
        try_damaged::<Told>(&Told { facts: vec![Facts { core: 300, ..Facts::default() }], count: 1, ..Told::default() }.encoded());
    }
}
