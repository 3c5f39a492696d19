//! What the cores of a node ask each other, and how they answer.

use crate::Redis;
use crate::cores::operate::{answer_operator, hear_operator};
use crate::cores::words::{News, OperatorWord, Question, Told, Word};
use crate::functions::{change_functions, tell_functions};
use crate::server::clients::{client_lines, kill_clients};
use crate::server::config::{change_settings, keep_settings};
use crate::settings::Source;
use crate::spread::database_command;
use crate::stats::count::{core_facts, good_facts};
use crate::swap::{adopt_volumes, answer_swap};
use ringkv_engine::EngineError;
use ringkv_io::Class;
use ringkv_keyspace::execution::run::storage_error;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_script::Scripts;
use std::rc::Rc;

impl Redis {
    /// What another core said.
    pub(crate) fn hear(self: &Rc<Redis>, from: usize, word: Word) {
        match word {
            // The core that sent it has found it sound.
            Word::Script { text, is_loaded } => drop(self.scripts().and_then(|scripts| scripts.restore(&text, is_loaded))),
            Word::ForgetScripts => drop(self.scripts().map(Scripts::forget)),
            // Core 0 has found them right.
            Word::Configure(pairs) => drop(self.settings.change(&pairs, Source::Client)),
            Word::Volumes(volumes) => adopt_volumes(self, volumes),
            Word::Ask { ticket, question } => self.answer_core(from, ticket, question),
            Word::Told { ticket, told } => self.asked.told(ticket, told),
            Word::Operator(word) => hear_operator(self, from, word),
            Word::Ended { connection } => self.port.calls.end_waiting(from as u16, connection),
            Word::Message { kind, channel, text } => drop(self.channels.deliver(kind, &channel, &text, Receipt::FULFILLED)),
            Word::Missed => self.on_gap(true),
            Word::For(visitor, word) => self.hear_for(visitor, *word),
            Word::From(visitor, word) => self.hear(visitor, *word),
            Word::Congested(is_congested) => self.set_congested(from, is_congested),
            Word::Left => {
                self.set_congested(from, false);
                self.channels.table.borrow_mut().remove_peer(from);
                hear_operator(self, from, OperatorWord::Monitors { count: 0 });
            }
            Word::Settings(bytes) => self.settings.adopt(&bytes),
            Word::ForgetFunctions => {
                self.functions_forgotten.update(|count| count + 1);
                self.shared.scripting.started().inspect(|scripts| scripts.forget_libraries());
            }
            Word::Greeting(_) => {}
            Word::Cached(news) => {
                if matches!(news, News::AllVoid) && self.tracking.has_clients() || matches!(news, News::Void { keys: None, .. }) {
                    self.channels.exposure.of_change(None);
                }
                self.tracking.hear(news);
            }
            Word::ReplicaListener { kind, name, listens } => self.channels.table.borrow_mut().count_at_replica_port(kind, &name, listens),
            Word::Listeners { kind, name, count } => self.channels.set_peer(from, (kind, &name), count),
        }
    }

    /// Asks all other cores and groups, and answers for this one.
    pub(crate) async fn ask_cores(self: &Rc<Redis>, question: Question) -> Result<Told, EngineError> {
        let here = usize::from(self.common.core());
        let others: Vec<usize> = (0..self.common.mailbox.cores()).filter(|core| *core != here).collect();
        let ticket = self.ask(&others, &question);
        let mut told = self.answer_question(question.clone()).await?;
        told.add(self.answers(ticket).await);
        told.add(self.ask_groups(&question).await?);
        Ok(told)
    }

    /// Asks all other cores, and the other groups that answer.
    pub(crate) async fn ask_others(&self, question: Question) -> Told {
        let others: Vec<usize> = self.common.other_cores().collect();
        let mut told = self.answers(self.ask(&others, &question)).await;
        told.add(self.ask_groups(&question).await.unwrap_or_default());
        told
    }

    pub(crate) async fn ask_core(self: &Rc<Redis>, core: u16, question: Question) -> Result<Told, EngineError> {
        if core == self.common.core() {
            return self.answer_question(question).await;
        }
        let ticket = self.ask(&[usize::from(core)], &question);
        Ok(self.answers(ticket).await)
    }

    pub(crate) fn ask(&self, cores: &[usize], question: &Question) -> u64 {
        let asked = &self.asked;
        let ticket = asked.last.get() + 1;
        asked.last.set(ticket);
        asked.open.borrow_mut().insert(ticket, (cores.len(), Told::default()));
        cores.iter().for_each(|core| Word::Ask { ticket, question: question.clone() }.send(&self.common, *core));
        ticket
    }

    pub(crate) async fn answers(&self, ticket: u64) -> Told {
        let asked = &self.asked;
        asked.told.until(|| asked.open.borrow().get(&ticket).is_none_or(|(left, _)| *left == 0)).await;
        asked.open.borrow_mut().remove(&ticket).map_or(Told::default(), |(_, told)| told)
    }

    pub(crate) async fn answer_question(self: &Rc<Redis>, question: Question) -> Result<Told, EngineError> {
        let mut told = Told::default();
        match question {
            Question::Nothing => {}
            Question::Delivered => self.await_visitors().await,
            Question::PassedOn if self.is_other_group() => {}
            Question::PassedOn => drop(self.ask_others(Question::Nothing).await),
            Question::Capacity => self.post.flow().await_capacity().await,
            Question::Announced => drop(self.ask_nodes(None, Question::Nothing).await),
            Question::Visit(node) => self.visit_now(node).await,
            Question::HasCalled => told.count = self.post.visits.has_called().into(),
            Question::Configure(pairs) => told.text = change_settings(self, &pairs).await,
            Question::KeepSettings => told.text = keep_settings(self).await?,
            Question::ResetStats => self.reset_stats(),
            Question::Facts { needs_sizes } => told.facts.push(if needs_sizes { good_facts(self).await } else { core_facts(self) }),
            Question::Clients(words) => told.text = client_lines(self, words.args()).into_bytes(),
            Question::Target(id) => told.count = usize::from(self.tracking.make_target(id)),
            Question::Kill(words, but) => told.count = kill_clients(self, words.args(), but),
            Question::Unblock { id, is_error } => told.count = self.clients.unblock(id, is_error),
            Question::Operator(question) => return answer_operator(self, question).await,
            Question::Swap(question) => return Box::pin(answer_swap(self, question)).await,
            Question::Base => match Box::pin(crate::session::cut::begin_base(self)).await {
                Err(ringkv_command::db::CommandError::Reply(text)) => told.text = format!("-{text}\r\n").into_bytes(),
                reply => told.text = reply.unwrap_or_default(),
            },
            Question::Functions => return tell_functions(self).await,
            Question::EndScript(is_function) => {
                let (count, why) = self.shared.scripting.end(is_function);
                (told.count, told.text) = (count, why.into());
            }
            Question::ChangeFunctions(words) => told.text = change_functions(self, &words, None).await?,
            Question::AdoptFunctions(codes) => {
                let _ = self.scripts().map(|scripts| scripts.adopt(&codes));
            }
            Question::Feed(words) => told.feed = Some(crate::feed::serve::serve(self, words.args()).await),
            Question::Database(words) => told.text = Box::pin(database_command(self, words.args())).await,
        }
        Ok(told)
    }

    pub(crate) fn answer_core(self: &Rc<Redis>, core: usize, ticket: u64, question: Question) {
        let redis = self.clone();
        drop(self.common.io.spawn(Class::Foreground, async move {
            let told = redis.answer_question(question).await.unwrap_or_else(|error| {
                // For SWAPDB. The others look at what else was told, and a core whose disk fails tells its own clients.
                Told { text: format!("-{}\r\n", storage_error(&error)).into_bytes(), ..Told::default() }
            });
            Word::Told { ticket, told }.send(&redis.common, core);
        }));
    }
}
