//! The admin port's answers for programs, made of the text that `info` is: `name:value`, one a line.

use ringkv_base::json::quote;

pub(super) const PLAIN: &str = "text/plain; charset=utf-8";
pub(super) const HTML: &str = "text/html; charset=utf-8";
pub(super) const JSON: &str = "application/json";
pub(super) const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// One flat object; values that are numbers are numbers. A node's id is hexadecimal, so it stays a string.
pub fn json(info: &str) -> String {
    let spelled = |name, value| number(value).filter(|_| name != "node_id").unwrap_or_else(|| quote(value));
    let fields: Vec<String> = pairs(info).map(|(name, value)| format!("{}:{}", quote(name), spelled(name, value))).collect();
    format!("{{{}}}\n", fields.join(","))
}

pub(super) fn pairs(info: &str) -> impl Iterator<Item = (&str, &str)> {
    info.lines().filter_map(|line| line.split_once(':')).map(|(name, value)| (name.trim(), value.trim()))
}

/// The value as JSON spells it, if it is a number.
fn number(value: &str) -> Option<String> {
    let digits = !value.is_empty() && value.len() < 20 && value.bytes().all(|byte| byte.is_ascii_digit());
    if digits && (value == "0" || !value.starts_with('0')) {
        return Some(value.to_owned());
    }
    let plain = value.bytes().all(|byte| byte.is_ascii_digit() || matches!(byte, b'.' | b'-'));
    value.parse::<f64>().ok().filter(|number| plain && number.is_finite()).map(|number| number.to_string())
}

pub(super) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_keeps_numbers_as_numbers_and_quotes_the_rest() {
        let info = "role:node\nkeys:12\nlag:0.5\nversion:0.1.0\nzip:007\nodd \"name\\:a:b\nnoise\nbig:18446744073709551615\n";
        let expected = concat!(
            r#"{"role":"node","keys":12,"lag":0.5,"version":"0.1.0","zip":7,"odd \"name\\":"a:b","big":18446744073709552000}"#,
            "\n"
        );
        assert_eq!(json(info), expected);
    }
}
