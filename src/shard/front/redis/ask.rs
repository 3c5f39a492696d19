//! What the cores of a node ask each other, and how they answer.

use super::settings::Source;
use super::words::{Question, Told, Word};
use crate::flow::receipt::Receipt;
use crate::front::shard::Shard;
use crate::keyspace::run::storage_error;
use ringkv_engine::EngineError;
use ringkv_io::Class;
use ringkv_script::Scripts;
use std::rc::Rc;

impl Shard {
    /// What another core said.
    pub(crate) fn hear(self: &Rc<Shard>, from: usize, word: Word) {
        match word {
            // The core that sent it has found it sound.
            Word::Script { text, is_loaded } => drop(self.redis.scripts().and_then(|scripts| scripts.restore(&text, is_loaded))),
            Word::ForgetScripts => drop(self.redis.scripts().map(Scripts::forget)),
            // Core 0 has found them right.
            Word::Configure(pairs) => drop(self.redis.settings.change(&pairs, Source::Client)),
            Word::Volumes(volumes) => self.adopt_volumes(volumes),
            Word::Ask { ticket, question } => self.answer_core(from, ticket, question),
            Word::Told { ticket, told } => self.redis.asked.told(ticket, told),
            Word::Operator(word) => self.hear_operator(from, word),
            Word::Ended { connection } => self.redis.calls.end_waiting(from as u16, connection),
            Word::Message { kind, channel, text } => drop(self.redis.channels.deliver(kind, &channel, &text, Receipt::FULFILLED)),
            Word::Missed => self.redis.clients.all().iter().filter(|client| client.conn.is_listening()).for_each(|client| client.cut()),
            Word::Cached(news) => self.redis.tracking.hear(news),
            Word::Listeners { kind, name, count } => self.redis.channels.hear_of_listeners(from, (kind, &name), count),
        }
    }

    /// Asks all other cores, and answers for this one.
    pub(super) async fn ask_cores(self: &Rc<Shard>, question: Question) -> Result<Told, EngineError> {
        let here = usize::from(self.core());
        let others: Vec<usize> = (0..self.mailbox.cores()).filter(|core| *core != here).collect();
        let ticket = self.ask(&others, &question);
        let mut told = self.answer_question(question).await?;
        told.add(self.answers(ticket).await);
        Ok(told)
    }

    /// Asks all other cores.
    pub(super) async fn ask_others(&self, question: Question) -> Told {
        let others: Vec<usize> = self.other_cores().collect();
        self.answers(self.ask(&others, &question)).await
    }

    /// Asks the core that has a database.
    pub(super) async fn ask_core_of(self: &Rc<Shard>, database: u8, question: Question) -> Result<Told, EngineError> {
        self.ask_core(self.redis.databases.core_of(database), question).await
    }

    pub(super) async fn ask_core(self: &Rc<Shard>, core: u16, question: Question) -> Result<Told, EngineError> {
        if core == self.core() {
            return self.answer_question(question).await;
        }
        let ticket = self.ask(&[usize::from(core)], &question);
        Ok(self.answers(ticket).await)
    }

    pub(super) fn ask(&self, cores: &[usize], question: &Question) -> u64 {
        let asked = &self.redis.asked;
        let ticket = asked.last.get() + 1;
        asked.last.set(ticket);
        asked.open.borrow_mut().insert(ticket, (cores.len(), Told::default()));
        cores.iter().for_each(|core| Word::Ask { ticket, question: question.clone() }.send(&self.common, *core));
        ticket
    }

    pub(super) async fn answers(&self, ticket: u64) -> Told {
        let asked = &self.redis.asked;
        asked.told.until(|| asked.open.borrow().get(&ticket).is_none_or(|(left, _)| *left == 0)).await;
        asked.open.borrow_mut().remove(&ticket).map_or(Told::default(), |(_, told)| told)
    }

    async fn answer_question(self: &Rc<Shard>, question: Question) -> Result<Told, EngineError> {
        let mut told = Told::default();
        match question {
            Question::Nothing => {}
            Question::Configure(pairs) => told.text = self.change_settings(&pairs).await,
            Question::KeepSettings => told.text = self.keep_settings().await?,
            Question::ResetStats => self.redis.reset_stats(),
            Question::Facts => told.facts.push(self.good_facts().await),
            Question::Flush => {
                for database in self.redis.databases.all() {
                    let alone = database.turns.take().await;
                    let emptied = database.empty().await;
                    drop(alone);
                    emptied?.fulfilled(&self.engine).await?;
                    self.serve_all_waiters(database);
                }
            }
            Question::Clients(words) => told.text = self.client_lines(words.args()).into_bytes(),
            Question::Target(id) => told.count = usize::from(self.redis.tracking.make_target(id)),
            Question::Kill(words, but) => told.count = self.kill_clients(words.args(), but),
            Question::Unblock { id, is_error } => told.count = self.redis.clients.unblock(id, is_error),
            Question::Operator(question) => return self.answer_operator(question).await,
            Question::Swap(question) => return Box::pin(self.answer_swap(question)).await,
            Question::Functions => return self.tell_functions().await,
            Question::EndScript(is_function) => {
                let (count, why) = self.redis.shared.scripting.end(is_function);
                (told.count, told.text) = (count, why.into());
            }
            Question::ChangeFunctions(words) => told.text = self.change_functions(&words).await?,
            Question::AdoptFunctions(codes) => {
                let _ = self.redis.scripts().map(|scripts| scripts.adopt(&codes));
            }
            Question::Take(number, words) => {
                if let Some(database) = self.redis.databases.get(number) {
                    told.text = database.take_value(&words).await?;
                }
            }
        }
        Ok(told)
    }

    pub(super) fn answer_core(self: &Rc<Shard>, core: usize, ticket: u64, question: Question) {
        let shard = self.clone();
        drop(self.io.spawn(Class::Foreground, async move {
            let told = shard.answer_question(question).await.unwrap_or_else(|error| {
                // For who moves a value. The others look at what else was told, and a core whose disk fails tells its own clients.
                Told { text: format!("-{}\r\n", storage_error(&error)).into_bytes(), ..Told::default() }
            });
            Word::Told { ticket, told }.send(&shard.common, core);
        }));
    }
}
