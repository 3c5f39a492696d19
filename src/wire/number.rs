//! Numbers as Redis reads and writes them. A counter is text, and programs compare that text, so each byte matters.

/// Decimals that an answer to INCRBYFLOAT has at most.
const DECIMALS: u32 = 17;
const ONE: i128 = 10i128.pow(DECIMALS);
/// Whole numbers up to this are written out.
const WHOLE_MAX: f64 = 4_503_599_627_370_496.0;
/// Sums of numbers below this are exact.
const EXACT_MAX: i128 = 100_000_000_000_000_000_000;

/// A whole number without signs or zeros that it does not need: `01`, `+1`, `-0` and ` 1` are none.
pub fn parse_i64(text: &[u8]) -> Option<i64> {
    let (is_negative, digits) = match text {
        [b'-', rest @ ..] => (true, rest),
        _ => (false, text),
    };
    match digits {
        [b'0'] if !is_negative => return Some(0),
        [b'1'..=b'9', ..] if digits.len() <= 19 && digits.iter().all(u8::is_ascii_digit) => {}
        _ => return None,
    }
    if digits.len() <= 18 {
        let value = digits.iter().fold(0, |value, digit| value * 10 + i64::from(digit - b'0'));
        return Some(if is_negative { -value } else { value });
    }
    let value = digits.iter().fold(0i128, |value, digit| value * 10 + i128::from(digit - b'0'));
    i64::try_from(if is_negative { -value } else { value }).ok()
}

/// A number with or without decimals and exponent, or an infinity. Never a NaN.
pub fn parse_f64(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?;
    if let Some(value) = parse_hex(text) {
        return Some(value);
    }
    let value: f64 = text.parse().ok()?;
    if value.is_normal() {
        return Some(value);
    }
    let is_spelled_infinite = text.bytes().any(|byte| byte.eq_ignore_ascii_case(&b'i'));
    let digits = text.split(['e', 'E']).next().unwrap_or("");
    let is_lost = value == 0.0 && digits.bytes().any(|byte| matches!(byte, b'1'..=b'9'));
    (!value.is_nan() && (value.is_finite() || is_spelled_infinite) && !is_lost).then_some(value)
}

/// C reads whole numbers in this form, too.
fn parse_hex(text: &str) -> Option<f64> {
    let (sign, digits) = text.strip_prefix('-').map_or((1.0, text.strip_prefix('+').unwrap_or(text)), |rest| (-1.0, rest));
    let digits = digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X"))?;
    let is_plain = digits.len() <= 16 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    u64::from_str_radix(digits, 16).ok().filter(|_| is_plain).map(|value| sign * value as f64)
}

/// The two digits of each number below 100.
static DIGIT_PAIRS: [[u8; 2]; 100] = {
    let (mut pairs, mut number) = ([[0; 2]; 100], 0);
    while number < 100 {
        pairs[number as usize] = [b'0' + number / 10, b'0' + number % 10];
        number += 1;
    }
    pairs
};

pub fn put_i64(out: &mut Vec<u8>, value: i64) {
    let mut rest = value.unsigned_abs();
    if value < 0 {
        out.push(b'-');
    }
    // A copy of a fixed size needs no call.
    let (start, digits) = (out.len(), rest.checked_ilog10().unwrap_or(0) as usize + 1);
    out.extend_from_slice(&[0; 19]);
    out.truncate(start + digits);
    let (odd, pairs) = out[start..].as_rchunks_mut();
    for pair in pairs.iter_mut().rev() {
        *pair = DIGIT_PAIRS[(rest % 100) as usize];
        rest /= 100;
    }
    if let [first] = odd {
        *first = b'0' + rest as u8;
    }
}

/// The shortest text that reads as the same number, in the form that Redis 7.2 gives it.
pub fn put_double(out: &mut Vec<u8>, value: f64) {
    if value.is_nan() {
        return out.extend_from_slice(b"nan");
    }
    if value.is_sign_negative() {
        out.push(b'-');
    }
    if value.is_infinite() {
        return out.extend_from_slice(b"inf");
    }
    if value.fract() == 0.0 && value.abs() <= WHOLE_MAX {
        return put_i64(out, value.abs() as i64);
    }
    // Digits and a power of ten, as in 1.25e-3.
    let text = format!("{:e}", value.abs());
    let (mantissa, exponent) = text.split_once('e').expect("the form was asked for");
    let digits: Vec<u8> = mantissa.bytes().filter(u8::is_ascii_digit).collect();
    let exponent: i32 = exponent.parse().expect("a number");
    let (count, power) = (digits.len() as i32, exponent - digits.len() as i32 + 1);
    if power >= 0 && exponent < count + 7 {
        out.extend_from_slice(&digits);
        out.extend(std::iter::repeat_n(b'0', power as usize));
    } else if power < 0 && (power > -7 || exponent.abs() < 4) {
        match usize::try_from(count + power) {
            Ok(whole) if whole > 0 => {
                out.extend_from_slice(&digits[..whole]);
                out.push(b'.');
                out.extend_from_slice(&digits[whole..]);
            }
            _ => {
                out.extend_from_slice(b"0.");
                out.extend(std::iter::repeat_n(b'0', (-power - count) as usize));
                out.extend_from_slice(&digits);
            }
        }
    } else {
        out.push(digits[0]);
        if digits.len() > 1 {
            out.push(b'.');
            out.extend_from_slice(&digits[1..]);
        }
        out.extend_from_slice(if exponent < 0 { b"e-" } else { b"e+" });
        put_i64(out, i64::from(exponent.abs()));
    }
}

/// The sum of two numbers as text without an exponent, or none where it is no finite number. Exact to 17 decimals for what people count:
/// 0.1 and 0.2 are 0.3.
pub fn add_decimals(one: &[u8], other: &[u8]) -> Option<Vec<u8>> {
    let text = match (decimal(one), decimal(other)) {
        (Some(one), Some(other)) => {
            let (sign, sum) = if one + other < 0 { ("-", -(one + other)) } else { ("", one + other) };
            format!("{sign}{}.{:0width$}", sum / ONE, sum % ONE, width = DECIMALS as usize)
        }
        _ => {
            let sum = parse_f64(one)? + parse_f64(other)?;
            if !sum.is_finite() {
                return None;
            }
            format!("{sum:.width$}", width = DECIMALS as usize)
        }
    };
    let short = text.trim_end_matches('0').trim_end_matches('.');
    Some(if short == "-0" { b"0".to_vec() } else { short.as_bytes().to_vec() })
}

/// In units of the last decimal; none for what is too large, too fine, or no number.
fn decimal(text: &[u8]) -> Option<i128> {
    let text = std::str::from_utf8(text).ok()?;
    let (mantissa, exponent) = match text.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, exponent.parse::<i32>().ok()?),
        None => (text, 0),
    };
    let (sign, mantissa) = match mantissa.as_bytes() {
        [b'-', ..] => (-1, &mantissa[1..]),
        [b'+', ..] => (1, &mantissa[1..]),
        _ => (1, mantissa),
    };
    let (whole, part) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let is_number = !(whole.is_empty() && part.is_empty()) && whole.len() + part.len() <= 36;
    let digits = || whole.bytes().chain(part.bytes());
    if !is_number || !digits().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let digits = digits().fold(0i128, |value, digit| value * 10 + i128::from(digit - b'0'));
    let power = i32::try_from(DECIMALS).ok()? + exponent.checked_sub(part.len() as i32)?;
    let value = if power < 0 {
        let unit = 10i128.checked_pow(power.unsigned_abs())?;
        if digits % unit != 0 { return None } else { digits / unit }
    } else {
        digits.checked_mul(10i128.checked_pow(power.unsigned_abs())?)?
    };
    (value / ONE < EXACT_MAX).then_some(sign * value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_numbers_of_every_length_are_written_in_decimal() {
        for value in (-1100..1100).chain((0..19).flat_map(|power| [10_i64.pow(power) - 1, 10_i64.pow(power), i64::MAX / 10_i64.pow(power)]))
        {
            let mut out = b":".to_vec();
            put_i64(&mut out, value);
            assert_eq!(out, format!(":{value}").as_bytes());
        }
    }

    #[test]
    fn whole_numbers_are_read_strictly() {
        for (text, value) in [("0", 0), ("-1", -1), ("9223372036854775807", i64::MAX), ("-9223372036854775808", i64::MIN)] {
            assert_eq!(parse_i64(text.as_bytes()), Some(value));
            let mut out = Vec::new();
            put_i64(&mut out, value);
            assert_eq!(out, text.as_bytes());
        }
        let wrong = ["", "-", "-0", "01", "+1", " 1", "1 ", "1.0", "9223372036854775808", "-9223372036854775809", "99999999999999999999"];
        assert!(wrong.iter().all(|text| parse_i64(text.as_bytes()).is_none()));
    }

    #[test]
    fn numbers_with_decimals_are_read_as_redis_does() {
        assert_eq!(parse_f64(b"-inf"), Some(f64::NEG_INFINITY));
        assert_eq!(parse_f64(b"+1.50e1"), Some(15.0));
        assert!(["", " 1", "1 ", "nan", "1e999", "1e-999", "1.5abc", "e5"].iter().all(|text| parse_f64(text.as_bytes()).is_none()));
    }

    #[test]
    fn doubles_have_their_shortest_text() {
        let text = |value: f64| {
            let mut out = Vec::new();
            put_double(&mut out, value);
            String::from_utf8(out).unwrap()
        };
        let cases = [
            (3.0, "3"),
            (0.1, "0.1"),
            (-0.0, "-0"),
            (1.25, "1.25"),
            (1e7, "10000000"),
            (1e20, "1e+20"),
            (1e-7, "1e-7"),
            (0.000_012_5, "1.25e-5"),
            (0.000_125, "0.000125"),
            (1_234_567.891, "1234567.891"),
            (f64::INFINITY, "inf"),
            (1.797_693_134_862_315_7e308, "1.7976931348623157e+308"),
        ];
        cases.into_iter().for_each(|(value, expected)| assert_eq!(text(value), expected));
    }

    #[test]
    fn sums_of_decimals_are_exact() {
        let sum = |one: &str, other: &str| add_decimals(one.as_bytes(), other.as_bytes()).map(|sum| String::from_utf8(sum).unwrap());
        assert_eq!(sum("0.1", "0.2").as_deref(), Some("0.3"));
        assert_eq!(sum("10.50", "0.1").as_deref(), Some("10.6"));
        assert_eq!(sum("5.0e3", "2.0e2").as_deref(), Some("5200"));
        assert_eq!(sum("3", "-3.0").as_deref(), Some("0"));
        assert_eq!(sum("1", "-1.5").as_deref(), Some("-0.5"));
        assert_eq!(sum("1e25", "1").as_deref(), Some("10000000000000000905969664"));
        assert_eq!((sum("inf", "1"), sum("abc", "1")), (None, None));
    }
}
