//! Commands that run as one: a single one, a script, or all of a transaction.

use ringkv_base::shorten::shorten;
use ringkv_command::table::words::row_of;
use ringkv_command::table::{Command, CommandSpec, How};
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Args, OwnedArgs};
use std::ops::Range;
use std::rc::Rc;

/// Commands whose memory is given back at a time.
const DROPPED_AT_ONCE: usize = 1 << 17;

/// What carries out a command.
#[derive(Clone, Copy)]
pub enum Work {
    Pure(Command),
    /// The same for a client that waits: where there is nothing for it, nothing is written.
    Waiting(Command),
    /// Only shows what the answer would be.
    Trial(Command),
    Script(ringkv_acl::UserId),
    /// The session, by itself: a command about the connection, the server or a whole database.
    Own(&'static CommandSpec),
    /// An effect of another cluster, or the mark behind the last one: see `replay`.
    Replay,
}

impl Work {
    /// They are the same.
    fn is(self, other: Work) -> bool {
        match (self, other) {
            (Work::Pure(one), Work::Pure(other)) => std::ptr::fn_addr_eq(one, other),
            (Work::Script(one), Work::Script(other)) => one == other,
            (Work::Own(one), Work::Own(other)) => std::ptr::eq(one, other),
            (Work::Replay, Work::Replay) => true,
            _ => false,
        }
    }
}

/// One command of a transaction, or the only one.
#[derive(Clone, Copy)]
pub struct Step<'a> {
    pub run: Work,
    pub args: Args<'a>,
}

impl<'a> Step<'a> {
    /// Calls `each` with the keys that the command names.
    pub fn for_each_key(&self, each: impl FnMut(&'a [u8])) {
        if let Some(row) = row_of(self.args) {
            self.for_each_key_as(row, each);
        }
    }

    /// The same for a caller that knows its command.
    pub fn for_each_key_as(&self, row: &CommandSpec, each: impl FnMut(&'a [u8])) {
        match row.how {
            // The form that does not wait has no timeout before the number of its keys.
            How::Wait(_, 1..) => {
                let count = self.args.get(1).and_then(parse_i64).and_then(|count| usize::try_from(count).ok());
                self.args.iter().skip(2).take(count.unwrap_or(0)).for_each(each);
            }
            _ => row.for_each_key(self.args, each),
        }
    }
}

/// Commands that run as one, with their words in one piece of memory: a bulk job sends a million of them.
#[derive(Clone, Default)]
pub struct Program {
    /// Each different one once. Most programs have only one, which needs no allocation.
    first_work: Option<Work>,
    other_works: Vec<Work>,
    /// The place of each step's first word, and which work it is.
    steps: Vec<(u32, u16)>,
    words: OwnedArgs,
}

impl Program {
    pub fn with_capacity(steps: usize, words: usize, bytes: usize) -> Program {
        Program { steps: Vec::with_capacity(steps), words: OwnedArgs::with_capacity(words, bytes), ..Program::default() }
    }

    /// The bytes of all its words.
    pub fn word_bytes(&self) -> usize {
        self.words.args().span_bytes()
    }

    #[inline(always)]
    pub fn push<'a>(&mut self, work: Work, words: impl Iterator<Item = &'a [u8]>) {
        self.add_step(work, self.words.len());
        words.for_each(|word| self.words.push(word));
    }

    /// The words of all steps.
    #[inline]
    pub fn words(&self) -> Args<'_> {
        self.words.args()
    }

    #[inline]
    pub fn joined_words(&self) -> &[u8] {
        self.words.joined()
    }

    /// How many words each step has.
    #[inline]
    pub fn word_counts(&self) -> impl Iterator<Item = u32> {
        (0..self.len()).map(|at| self.steps.get(at + 1).map_or(self.words.len() as u32, |(next, _)| *next) - self.steps[at].0)
    }

    /// Completes `Forwarded::read_commands`.
    #[inline]
    pub fn set_words(&mut self, words: OwnedArgs) {
        self.words = words;
    }

    /// `first` is the position of its first word.
    #[inline]
    pub(crate) fn add_step(&mut self, work: Work, first: usize) {
        let known = match self.first_work {
            Some(known) if !known.is(work) => 1 + self.number_of_other(work),
            _ => {
                self.first_work = Some(work);
                0
            }
        };
        self.steps.push((first as u32, known as u16));
    }

    fn number_of_other(&mut self, work: Work) -> usize {
        self.other_works.iter().position(|known| known.is(work)).unwrap_or_else(|| {
            self.other_works.push(work);
            self.other_works.len() - 1
        })
    }

    pub fn len(&self) -> usize {
        self.steps.len()
    }

    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Memory that it takes.
    pub fn bytes(&self) -> usize {
        self.words.memory() + self.steps.capacity() * size_of::<(u32, u16)>()
    }

    /// Gives a piece of its memory back. False: nothing is left.
    pub fn dismantle(&mut self) -> bool {
        shorten(&mut self.steps, DROPPED_AT_ONCE) | self.words.dismantle()
    }

    #[inline(always)]
    pub fn step(&self, at: usize) -> Step<'_> {
        let (first, work) = self.steps[at];
        let end = self.steps.get(at + 1).map_or(self.words.len(), |(next, _)| *next as usize);
        let run = self.first_work.filter(|_| work == 0).unwrap_or_else(|| self.other_works[usize::from(work) - 1]);
        Step { run, args: self.words.args().from(first as usize).first(end - first as usize) }
    }

    pub fn steps(&self, range: Range<usize>) -> impl ExactSizeIterator<Item = Step<'_>> + Clone {
        range.map(|at| self.step(at))
    }
}

impl AsRef<Program> for Program {
    fn as_ref(&self) -> &Program {
        self
    }
}

/// Some steps of a program.
#[derive(Clone)]
pub struct Portion {
    /// The program, or the job that has it.
    pub source: Rc<dyn AsRef<Program>>,
    pub range: Range<usize>,
}

impl Portion {
    /// A copy of a few steps.
    pub fn of(steps: &[Step<'_>]) -> Portion {
        let (words, bytes) = steps.first().map_or((0, 0), |step| (step.args.len(), step.args.span_bytes()));
        let mut program = Program::with_capacity(steps.len(), words, bytes);
        steps.iter().for_each(|step| program.push(step.run, step.args.iter()));
        Portion { range: 0..program.len(), source: Rc::new(program) }
    }

    pub fn program(&self) -> &Program {
        (*self.source).as_ref()
    }

    pub fn steps(&self) -> impl ExactSizeIterator<Item = Step<'_>> + Clone {
        self.program().steps(self.range.clone())
    }
}
