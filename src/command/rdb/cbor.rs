//! Turns a document in CBOR (RFC 8949), as Redis 8.8 stores it, into JSON. Arrays of numbers may be typed arrays (RFC 8746).

use crate::migrate::piece::ITEM_BYTES_MAX;
use ringkv_base::codec::{Malformed, Reader};
use std::io::Write;

const LEVELS_MAX: usize = 128;
/// The tag of an array of bfloat16. It is not a standard one.
const BRAIN_FLOATS: u64 = 0x10000;
const NO_JSON: Malformed = Malformed("it has CBOR that stands for no JSON value");

type Converted = Result<(), Malformed>;

/// `pause` is called before each value, and its error ends the conversion.
pub(super) fn to_json(cbor: &[u8], pause: &mut dyn FnMut() -> Converted) -> Result<Vec<u8>, Malformed> {
    let mut converter = Converter { reader: Reader::new(cbor), out: Vec::new(), pause };
    converter.value(0)?;
    converter.reader.end().map(|()| converter.out)
}

struct Converter<'a> {
    reader: Reader<'a>,
    out: Vec<u8>,
    pause: &'a mut dyn FnMut() -> Converted,
}

impl<'a> Converter<'a> {
    /// An item's major type, its additional information and its argument.
    fn head(&mut self) -> Result<(u8, u8, u64), Malformed> {
        let first = self.reader.u8()?;
        let argument = match first & 31 {
            small @ ..24 => u64::from(small),
            size @ 24..28 => self.reader.take(1 << (size - 24))?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)),
            _ => return Err(NO_JSON),
        };
        Ok((first >> 5, first & 31, argument))
    }

    /// A byte string or a text string.
    fn bytes(&mut self, major: u8) -> Result<&'a [u8], Malformed> {
        let (found, _, len) = self.head()?;
        if found == major { self.reader.take(len as usize) } else { Err(NO_JSON) }
    }

    fn put(&mut self, text: impl std::fmt::Display) -> Converted {
        write!(self.out, "{text}").map_err(|_| NO_JSON)
    }

    fn go_on(&mut self) -> Converted {
        if self.out.len() > ITEM_BYTES_MAX { Err(Malformed("it is too large")) } else { (self.pause)() }
    }

    fn value(&mut self, level: usize) -> Converted {
        if level == LEVELS_MAX {
            return Err(Malformed("it has too many levels"));
        }
        match self.head()? {
            (0, _, number) => self.put(number),
            (1, _, number) => self.put(-1 - i128::from(number)),
            (3, _, len) => self.reader.take(len as usize).and_then(|text| self.string(text)),
            (4, _, len) => self.sequence(*b"[]", 0..len, |this, _| this.value(level + 1)),
            (5, _, len) => self.sequence(*b"{}", 0..len, |this, _| {
                this.bytes(3).and_then(|name| this.string(name))?;
                this.out.push(b':');
                this.value(level + 1)
            }),
            (6, _, tag) => self.typed_array(tag),
            (7, 20, _) => self.put("false"),
            (7, 21, _) => self.put("true"),
            (7, 22, _) => self.put("null"),
            (7, 25, bits) => self.float(Half::new(bits, 10).value),
            (7, 26, bits) => self.float(f64::from(f32::from_bits(bits as u32))),
            (7, 27, bits) => self.float(f64::from_bits(bits)),
            _ => Err(NO_JSON),
        }
    }

    fn sequence<T>(&mut self, [open, close]: [u8; 2], all: impl Iterator<Item = T>, put: impl Fn(&mut Self, T) -> Converted) -> Converted {
        self.out.push(open);
        for (at, one) in all.enumerate() {
            self.go_on()?;
            self.out.extend((at > 0).then_some(b','));
            put(self, one)?;
        }
        self.out.push(close);
        Ok(())
    }

    /// The parser of JSON checks the encoding later.
    fn string(&mut self, text: &[u8]) -> Converted {
        self.out.push(b'"');
        for some in text.chunks(256) {
            self.go_on()?;
            for &byte in some {
                match byte {
                    b'"' | b'\\' => self.out.extend([b'\\', byte]),
                    ..b' ' => self.put(format_args!("\\u{byte:04x}"))?,
                    _ => self.out.push(byte),
                }
            }
        }
        self.put('"')
    }

    /// It has a point or an exponent, so that it stays a float.
    fn float(&mut self, number: f64) -> Converted {
        if number.is_finite() { self.put(format_args!("{number:?}")) } else { self.put("null") }
    }

    /// Redis writes these little-endian. It shows each float with the fewest digits that its size needs, and so does this.
    fn typed_array(&mut self, tag: u64) -> Converted {
        let size: usize = match tag {
            64 | 72 => 1,
            69 | 77 | 84 | BRAIN_FLOATS => 2,
            70 | 78 | 85 => 4,
            71 | 79 | 86 => 8,
            _ => return Err(NO_JSON),
        };
        let bytes = Some(self.bytes(2)?).filter(|bytes| bytes.len().is_multiple_of(size)).ok_or(NO_JSON)?;
        self.sequence(*b"[]", bytes.chunks(size), |this, number| {
            let (bits, unused) = (number.iter().rev().fold(0, |bits, byte| bits << 8 | u64::from(*byte)), 64 - 8 * size);
            match tag {
                ..72 => this.put(bits),
                72..80 => this.put((bits << unused) as i64 >> unused),
                84 => this.float(Half::new(bits, 10).shortest()),
                85 => this.float(f32::from_bits(bits as u32).to_string().parse().map_err(|_| NO_JSON)?),
                86 => this.float(f64::from_bits(bits)),
                _ => this.float(Half::new(bits, 7).shortest()),
            }
        })
    }
}

/// A float of 16 bits.
struct Half {
    value: f64,
    /// The distances to its neighbours: that towards zero, and the other one.
    gaps: (f64, f64),
}

impl Half {
    fn new(bits: u64, fraction_bits: i32) -> Half {
        let (exponent, exponent_max) = ((bits & 0x7FFF) as i32 >> fraction_bits, 0x7FFF >> fraction_bits);
        let fraction = bits % (1 << fraction_bits);
        let gap = 2_f64.powi(exponent.max(1) - exponent_max / 2 - fraction_bits);
        let size = if exponent == exponent_max { f64::NAN } else { (fraction | u64::from(exponent > 0) << fraction_bits) as f64 * gap };
        Half {
            value: if bits & 0x8000 == 0 { size } else { -size },
            gaps: (if fraction == 0 && exponent > 1 { gap / 2.0 } else { gap }, gap),
        }
    }

    /// The number with the fewest digits that rounds to it. A whole number stays as it is.
    fn shortest(&self) -> f64 {
        let Half { value, gaps: (below, above) } = *self;
        let mut rounded = (0..5).filter(|_| value.fract() != 0.0).filter_map(|digits| format!("{value:.digits$e}").parse::<f64>().ok());
        rounded.find(|near| near.abs() > value.abs() - below / 2.0 && near.abs() < value.abs() + above / 2.0).unwrap_or(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;

    /// Most are examples of RFC 8949, appendix A.
    const EXAMPLES: [(&str, &str); 16] = [
        ("1bffffffffffffffff", "18446744073709551615"),
        ("3903e7", "-1000"),
        ("83f93c00f97bfff90001", "[1.0,65504.0,5.960464477539063e-8]"),
        ("83fa47c35000fb7e37e43c8800759cfbc010666666666666", "[100000.0,1e300,-4.1]"),
        ("84f4f5f6f97c00", "[false,true,null,null]"),
        ("65225c0ac3bc", "\"\\\"\\\\\\u000aü\""),
        ("a26161016162820203", r#"{"a":1,"b":[2,3]}"#),
        ("8280a0", "[[],{}]"),
        ("d8404201ff", "[1,255]"),
        ("d8484201ff", "[1,-1]"),
        ("d84d4418fce803", "[-1000,1000]"),
        ("d84748ffffffffffffffff", "[18446744073709551615]"),
        ("d85448cd344842ff7b00c0", "[0.3,3.14,65504.0,-2.0]"),
        ("d855489a99993e0000803f", "[0.3,1.0]"),
        ("d856489a9999999999b93f", "[0.1]"),
        ("da00010000449a3ec0bf", "[0.3,-1.5]"),
    ];

    fn unhex(text: &str) -> Vec<u8> {
        (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).expect("two digits")).collect()
    }

    #[test]
    fn every_kind_of_value_becomes_its_json() {
        for (cbor, json) in EXAMPLES {
            assert_eq!(to_json(&unhex(cbor), &mut || Ok(())).map(|text| String::from_utf8(text).unwrap()).as_deref(), Ok(json));
        }
        let nested = |levels: usize| to_json(&[vec![0x81; levels - 1], vec![1]].concat(), &mut || Ok(())).is_ok();
        assert!(nested(LEVELS_MAX) && !nested(LEVELS_MAX + 1) && !nested(1 << 20));
    }

    #[test]
    fn damaged_cbor_is_refused_or_gives_little_text() {
        let mut prng = Prng::new(4);
        for (cbor, _) in EXAMPLES {
            let whole = unhex(cbor);
            assert!((0..whole.len()).all(|len| to_json(&whole[..len], &mut || Ok(())).is_err()), "{cbor}");
            for _ in 0..500 {
                let mut changed = whole.clone();
                changed[prng.below(whole.len() as u64) as usize] = prng.next_u64() as u8;
                assert!(to_json(&changed, &mut || Ok(())).unwrap_or_default().len() <= 12 * whole.len());
            }
        }
    }
}
