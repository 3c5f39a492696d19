//! Values of modules in the RDB format: JSON documents as RedisJSON has them, and ringkv's Bloom filters under a type of their own.
//!
//! A value is the id of its type and then its parts. Each part follows a number for its kind, and 0 ends them.

use super::cbor;
use super::decoder::{Decoder, Excess, Input, Sink as ItemSink};
use super::put_len;
use super::write::Sink;
use crate::bloom::Filter;
use crate::db::{Db, Done};
use crate::json;
use crate::migrate::piece::Item;
use ringkv_base::codec::Malformed;
use std::borrow::Cow;

const END: u64 = 0;
const UNSIGNED: u64 = 2;
const TEXT: u64 = 5;
/// The letters of a type's name.
const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const VERSION_BITS: u32 = 10;

/// Version 3 is the document's text. Every RedisJSON from 2.0 on reads it.
const JSON: ModuleType = ModuleType::of(b"ReJSON-RL", 3);
/// The same with the name of a search index behind it.
const INDEXED_JSON: ModuleType = ModuleType::of(b"ReJSON-RL", 2);
/// Redis 8.8 writes CBOR.
const BINARY_JSON: ModuleType = ModuleType::of(b"ReJSON-RL", 4);
/// The filter's description, and then the offset and the bytes of each stored slice.
const FILTER: ModuleType = ModuleType::of(b"ringkv-BF", 1);

/// The id of a type: nine letters of six bits, and the version of its encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModuleType(pub u64);

impl ModuleType {
    const fn of(name: &[u8; 9], version: u64) -> ModuleType {
        let (mut id, mut at) = (0, 0);
        while at < name.len() {
            let mut letter = 0;
            while LETTERS[letter] != name[at] {
                letter += 1;
            }
            (id, at) = (id << 6 | letter as u64, at + 1);
        }
        ModuleType(id << VERSION_BITS | version)
    }

    pub fn name(self) -> String {
        (0..9).map(|at| char::from(LETTERS[(self.0 >> (58 - 6 * at)) as usize & 63])).collect()
    }

    pub fn version(self) -> u64 {
        self.0 % (1 << VERSION_BITS)
    }
}

fn put_part(sink: &mut dyn Sink, text: &[u8]) -> Done {
    sink.count(text.len(), 1)?;
    put_len(sink.bytes(), TEXT);
    sink.put_text(text)
}

/// The length stands before the text, so the document is read twice.
pub(super) fn put_json(db: &mut Db<'_>, head: &[u8], sink: &mut dyn Sink) -> Done {
    let mut len = 0;
    json::text_of(db, head, &mut |part| {
        len += part.len();
        Ok(())
    })?;
    sink.count(len, 1)?;
    [JSON.0, TEXT, len as u64].into_iter().for_each(|number| put_len(sink.bytes(), number));
    json::text_of(db, head, &mut |part| sink.put(part))?;
    put_len(sink.bytes(), END);
    Ok(())
}

pub(super) fn put_filter(db: &mut Db<'_>, filter: &Filter, sink: &mut dyn Sink) -> Done {
    put_len(sink.bytes(), FILTER.0);
    put_part(sink, &filter.description())?;
    filter.each(db, 0..filter.len(), &mut |offset, bytes| {
        [UNSIGNED, offset as u64].into_iter().for_each(|number| put_len(sink.bytes(), number));
        put_part(sink, bytes).map(|()| true)
    })?;
    put_len(sink.bytes(), END);
    Ok(())
}

impl<'a, I: Input<'a>> Decoder<I> {
    /// Reads a value of a module. One of another type sets `excess`.
    pub(super) fn module_value(&mut self, sink: &mut ItemSink<'_>) -> Result<(), Malformed> {
        match ModuleType(self.number()?) {
            JSON | INDEXED_JSON => sink(Item::Json(&self.text_part()?))?,
            BINARY_JSON => match cbor::to_json(&self.text_part()?, &mut || self.input.pause()) {
                Ok(text) => sink(Item::Json(&text))?,
                Err(why) => _ = self.excess.get_or_insert(Excess::Json(why)),
            },
            FILTER => return self.filter(sink),
            other => self.excess = Some(Excess::Module(other)),
        }
        self.pass_module_parts().map(drop)
    }

    fn text_part(&mut self) -> Result<Cow<'a, [u8]>, Malformed> {
        if self.number()? == TEXT { self.text() } else { Err(Malformed("a module's value lacks its string")) }
    }

    fn filter(&mut self, sink: &mut ItemSink<'_>) -> Result<(), Malformed> {
        let description = self.text_part()?;
        Filter::described(&description).map_err(|_| Malformed("an impossible Bloom filter"))?;
        sink(Item::Filter(&description))?;
        loop {
            self.input.pause()?;
            match self.number()? {
                END => return Ok(()),
                UNSIGNED => sink(Item::FilterSlice { offset: self.number()?, bytes: &self.text_part()? })?,
                _ => return Err(Malformed("an unknown part of a Bloom filter")),
            }
        }
    }

    /// Passes over a module's data that belongs to no key. Returns its type, unless it is empty.
    pub fn pass_module_data(&mut self) -> Result<Option<ModuleType>, Malformed> {
        let of = ModuleType(self.number()?);
        // The first part says whether the data stands before the keys or behind them.
        if self.number()? != UNSIGNED {
            return Err(Malformed("a module's data lacks its position"));
        }
        self.number()?;
        Ok(self.pass_module_parts()?.then_some(of))
    }

    /// Passes over the parts that a module has written, up to their end. Returns false if all are zeros or empty strings.
    pub fn pass_module_parts(&mut self) -> Result<bool, Malformed> {
        let mut has_data = false;
        loop {
            self.input.pause()?;
            has_data |= match self.number()? {
                END => return Ok(has_data),
                1 | UNSIGNED => self.number()? != 0,
                3 => self.input.array()? != [0; 4],
                4 => self.input.array()? != [0; 8],
                TEXT => !self.text()?.is_empty() || self.excess.is_some(),
                _ => return Err(Malformed("an unknown part of a module's data")),
            };
        }
    }
}
