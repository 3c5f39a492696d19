//! What a partition is asked. A job is a native request. Commands of Redis travel in one, too: as a `NamespaceCall` with three words, which
//! are `MARK`, a key of their slot, and their `Program`. Only nodes write these; a client's call is always put into one.

use ringkv_acl::UserId;
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::record::{NamespaceId, Version, slot_of};
use ringkv_command::table::{CommandSpec, Flag, How};
use ringkv_wire::command::{Command, Request};
use ringkv_wire::native::{Form, decode_request};
use ringkv_wire::resp::{Args, OwnedArgs};

/// No command has this name.
const MARK: &[u8] = b"\0";
/// Before the words of XREAD: the ids that `$` stands for.
pub(crate) const LAST_IDS: &[u8] = b"\0ids";
pub(crate) const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";

/// How a program is answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Style {
    /// Its only command as the items of a call.
    #[default]
    Native,
    /// An array with the bytes of each command's answer. Null if a guard fails.
    Resp2,
    Resp3,
    /// An array with the version of each guard's key. Nothing runs.
    Versions,
}

/// Commands that run as one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Program {
    pub user: UserId,
    pub style: Style,
    /// No command of it writes.
    pub only_reads: bool,
    /// If it finds nothing, its answer is held back for a while, or until its partition changes.
    pub waits: bool,
    /// It is refused, and writes nothing, if its answers are more than small.
    pub is_bundle: bool,
    /// Keys that must have these versions. An absent key has a stand-in: see `absent`.
    pub guards: Vec<(Vec<u8>, Version)>,
    pub steps: Vec<OwnedArgs>,
}

/// Whether a command certainly writes nothing.
pub(crate) fn only_reads(row: &CommandSpec) -> bool {
    !row.is_write && (!matches!(row.how, How::Eval) || row.has_flag(Flag::ReadOnly))
}

/// A key of the slot that all of these have. None: there are no keys.
///
/// # Errors
/// They lie in several slots.
fn common_key<'a>(mut keys: impl Iterator<Item = &'a [u8]>) -> Result<Option<&'a [u8]>, &'static str> {
    let Some(first) = keys.next() else { return Ok(None) };
    let slot = slot_of(first);
    if keys.all(|key| slot_of(key) == slot) { Ok(Some(first)) } else { Err(CROSS_SLOT) }
}

/// The same for the keys of a command.
pub(crate) fn key_of<'a>(row: &CommandSpec, args: Args<'a>) -> Result<Option<&'a [u8]>, &'static str> {
    common_key(row.key_places(args).into_iter().filter_map(|at| args.get(at)))
}

/// A key of the slot that a request is about. None: it has none, or several.
pub(crate) fn key_asked<'a>(command: &'a Command<'a>) -> Option<&'a [u8]> {
    match command {
        Command::MultiGet { keys } => common_key(keys.iter().copied()).ok()?,
        Command::MultiPut(put) => common_key(put.items.iter().map(|item| item.key)).ok()?,
        other => other.key(),
    }
}

impl Program {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![self.style as u8, self.only_reads.into(), self.waits.into(), self.is_bundle.into()];
        [self.user, self.guards.len() as u64].into_iter().for_each(|number| put_varint(&mut out, number));
        for (key, version) in &self.guards {
            put_bytes(&mut out, key);
            out.extend(version.to_bytes());
        }
        for step in &self.steps {
            put_varint(&mut out, step.len() as u64);
            step.args().iter().for_each(|word| put_bytes(&mut out, word));
        }
        out
    }

    /// `only_reads` of an encoded one.
    fn says_only_reads(bytes: &[u8]) -> bool {
        bytes.get(1) == Some(&1)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Program, Malformed> {
        let mut reader = Reader::new(bytes);
        let [style, only_reads, waits, is_bundle] = reader.array()?;
        let style = *[Style::Native, Style::Resp2, Style::Resp3, Style::Versions].get(usize::from(style)).ok_or(Malformed("no style"))?;
        let (user, mut guards, mut steps) = (reader.varint()?, Vec::new(), Vec::new());
        for _ in 0..reader.varint()? {
            guards.push((reader.bytes()?.to_vec(), Version::from_bytes(reader.array()?)));
        }
        while !reader.is_empty() {
            let step: OwnedArgs = (0..reader.varint()?).map(|_| reader.bytes()).collect::<Result<_, _>>()?;
            steps.push(Some(step).filter(|step| !step.is_empty()).ok_or(Malformed("a command without a name"))?);
        }
        Ok(Program { user, style, only_reads: only_reads != 0, waits: waits != 0, is_bundle: is_bundle != 0, guards, steps })
    }
}

/// The command that carries an encoded program to the partition of `key`.
pub(crate) fn carrier<'a>(key: &'a [u8], program: &'a [u8]) -> Command<'a> {
    Command::NamespaceCall { words: vec![MARK, key, program].into() }
}

/// The encoded program that a command carries.
pub(crate) fn carried<'a>(command: &Command<'a>) -> Option<&'a [u8]> {
    let Command::NamespaceCall { words } = command else { return None };
    if let [MARK, _, program] = words[..] { Some(program) } else { None }
}

/// Whether a request may write.
pub(crate) fn may_write(command: &Command<'_>) -> bool {
    carried(command).map_or_else(|| command.may_write(), |program| !Program::says_only_reads(program))
}

/// Tells the tries of one write from those of others (R13). A coordinator has a few seats for each partition, and one write at a time on
/// each. So the partition keeps one note for each seat, however many writes there are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Identity {
    /// Drawn when the coordinator's core starts.
    pub coordinator: u64,
    pub seat: u32,
    /// It rises from write to write.
    pub number: u64,
    /// An earlier try may have reached a leader, or may still.
    pub is_repeated: bool,
}

impl Identity {
    /// The key of its note in `row::NOTES`.
    pub(crate) fn key(&self) -> Vec<u8> {
        [&self.coordinator.to_le_bytes()[..], &self.seat.to_le_bytes()].concat()
    }
}

/// A request for one partition.
#[derive(Clone, Debug)]
pub(crate) struct Job {
    pub namespace: NamespaceId,
    pub vnode: u32,
    /// That of all its keys. None: any of the partition.
    pub slot: Option<u16>,
    /// Of the client's frames.
    pub id: u64,
    pub form: Form,
    pub body: Vec<u8>,
    /// Any replica may answer it.
    pub reads_anywhere: bool,
    /// None: it only reads, or it is tried once.
    pub identity: Option<Identity>,
}

impl Job {
    pub(crate) fn request(&self) -> Request<'_> {
        decode_request(self.form, &self.body).expect("decoded once before")
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        let Identity { coordinator, seat, number, is_repeated } = self.identity.unwrap_or_default();
        let slot = self.slot.map_or(0, |slot| u64::from(slot) + 1);
        let numbers = [self.vnode.into(), slot, self.id, self.form.kind.into(), self.form.flags.into(), coordinator, seat.into(), number];
        numbers.into_iter().for_each(|number| put_varint(out, number));
        out.extend([u8::from(is_repeated), u8::from(self.reads_anywhere)]);
        out.extend_from_slice(&self.body);
    }

    pub(crate) fn read(bytes: &[u8]) -> Result<Job, Malformed> {
        let reader = &mut Reader::new(bytes);
        let (vnode, slot, id) = (reader.varint()? as u32, reader.varint()?.checked_sub(1).map(|slot| slot as u16), reader.varint()?);
        let form = Form { kind: reader.varint()? as u16, flags: reader.varint()? as u16 };
        let (coordinator, seat, number) = (reader.varint()?, reader.varint()? as u32, reader.varint()?);
        let ([is_repeated, reads_anywhere], body) = (reader.array()?, reader.rest());
        let namespace = decode_request(form, body).map_err(|error| Malformed(error.what))?.namespace;
        let identity = (number > 0).then_some(Identity { coordinator, seat, number, is_repeated: is_repeated != 0 });
        Ok(Job { namespace, vnode, slot, id, form, body: body.to_vec(), reads_anywhere: reads_anywhere != 0, identity })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;

    #[test]
    fn a_program_comes_back_and_damage_is_no_panic() {
        let steps = vec![[&b"set"[..], b"k", b""].into_iter().collect(), [&b"incr"[..], b"n"].into_iter().collect()];
        let program =
            Program { user: 7, style: Style::Resp3, waits: true, guards: vec![(b"k".to_vec(), Version(9))], steps, ..Program::default() };
        let bytes = program.encode();
        let back = Program::decode(carried(&carrier(b"k", &bytes)).unwrap()).unwrap();
        assert_eq!((back.encode(), back.user, back.waits, back.steps[1].args().get(1)), (bytes.clone(), 7, true, Some(&b"n"[..])));
        let mut prng = Prng::new(2);
        for _ in 0..5000 {
            let mut changed = bytes.clone();
            changed[prng.below(bytes.len() as u64) as usize] = prng.below(256) as u8;
            assert!(Program::decode(&changed).iter().flat_map(|program| &program.steps).all(|step| !step.is_empty()));
            assert!(Job::read(&changed).iter().all(|job| job.request().namespace == job.namespace));
        }
    }

    #[test]
    fn keys_go_together_if_they_share_a_tag() {
        let key = |keys: &[&'static str]| common_key(keys.iter().map(|key| key.as_bytes()));
        assert_eq!([key(&[]), key(&["a{u}", "{u}b", "u"]), key(&["a", "b"])], [Ok(None), Ok(Some(&b"a{u}"[..])), Err(CROSS_SLOT)]);
    }
}
