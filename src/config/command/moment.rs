//! Times as people type and read them. Numbers are milliseconds since 1970.

use chrono::{DateTime, Local, NaiveDate, NaiveDateTime, NaiveTime, SecondsFormat, TimeZone, Utc};

/// A larger Unix time counts milliseconds.
const SECONDS_MAX: f64 = 1e11;
/// A smaller number is more likely a date or a duration.
const SECONDS_MIN: f64 = 1e9;

/// In the form of RFC 3339, in UTC.
pub fn show(ms: u64) -> String {
    let time = i64::try_from(ms).ok().and_then(DateTime::from_timestamp_millis);
    time.map_or_else(|| ms.to_string(), |time| time.to_rfc3339_opts(SecondsFormat::Millis, true))
}

/// A time without a zone is local.
pub(super) fn parse(text: &str) -> Result<u64, String> {
    let now = DateTime::from_timestamp_millis(ringkv_io::host::wall_ms() as i64).unwrap_or_default();
    let advice = "write '2027-01-31 14:05:09', 2027-01-31T13:05:09Z, 14:05 or '10m ago'; add the zone if clocks changed in that hour";
    parse_at(text, &now.with_timezone(&Local)).and_then(|ms| ms.try_into().ok()).ok_or_else(|| advice.to_owned())
}

fn parse_at<Zone: TimeZone>(text: &str, now: &DateTime<Zone>) -> Option<i64> {
    let text = text.trim().to_ascii_lowercase();
    if text == "now" {
        return Some(now.timestamp_millis());
    }
    if let Some(span) = text.strip_suffix("ago") {
        return Some(now.timestamp_millis() - span_ms(span.trim())?);
    }
    if let Ok(number) = text.trim_start_matches('@').parse::<f64>() {
        let ms = if number < SECONDS_MAX { number * 1000.0 } else { number };
        return (SECONDS_MIN..SECONDS_MAX * 1000.0).contains(&number).then_some(ms.round() as i64);
    }
    // The output of `date -u`.
    if let Ok(time) = NaiveDateTime::parse_from_str(&text, "%a %b %e %T utc %Y") {
        return Some(time.and_utc().timestamp_millis());
    }
    if let Some(rest) = ["z", "utc", "gmt"].iter().find_map(|zone| text.strip_suffix(zone)) {
        return in_zone(rest, &now.with_timezone(&Utc));
    }
    match text.rfind(['+', '-']).map(|at| text.split_at(at)).filter(|(rest, _)| rest.contains(':')) {
        Some((rest, offset)) => {
            let zone = DateTime::parse_from_str(&format!("0 {offset}"), "%s %#z").ok()?.timezone();
            in_zone(rest, &now.with_timezone(&zone))
        }
        None => in_zone(&text, now),
    }
}

fn span_ms(text: &str) -> Option<i64> {
    let shortened = ["second", "sec", "minute", "min", "hour", "day"]
        .iter()
        .find_map(|unit| Some(format!("{}{}", text.trim_end_matches('s').strip_suffix(unit)?, &unit[..1])));
    Some(crate::parse::duration(shortened.as_deref().unwrap_or(text)).ok()?.as_millis() as i64)
}

fn in_zone<Zone: TimeZone>(text: &str, now: &DateTime<Zone>) -> Option<i64> {
    let today = now.date_naive();
    let (date, rest) = match (NaiveDate::parse_and_remainder(text, "%F"), text.strip_prefix("yesterday ")) {
        (Ok((date, "")), _) => (date, "00:00"),
        (Ok(found), _) => found,
        (_, Some(rest)) => (today.pred_opt()?, rest),
        _ => (today, text.trim_start_matches("today ")),
    };
    let rest = rest.trim_start_matches('t').trim().replace(',', ".");
    let time = ["%T%.f", "%R"].iter().find_map(|form| NaiveTime::parse_from_str(&rest, form).ok())?;
    Some(now.timezone().from_local_datetime(&date.and_time(time)).single()?.timestamp_millis())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_and_programs_write_them() {
        let now = DateTime::parse_from_rfc3339("2027-01-01T14:15:00+01:00").unwrap();
        let read = |text| parse_at(text, &now).map(|ms| show(ms as u64));
        let same = "2027-01-01T13:05:00.000Z|2027-01-01 14:05|2027-01-01 13:05:00 UTC|2027-01-01T08:05:00,000-05:00|2027-01-01 15:05+02|\
                    2027-01-01 18:35:00 +0530|14:05|today 14:05:00|13:05z|10m ago|10 minutes ago|600s ago|1798808700|@1798808700.0|\
                    1798808700000|Fri Jan  1 13:05:00 UTC 2027";
        for text in same.split('|') {
            assert_eq!(read(text).as_deref(), Some("2027-01-01T13:05:00.000Z"), "{text}");
        }
        assert_eq!(read("yesterday 23:59:59.25").unwrap(), "2026-12-31T22:59:59.250Z");
        assert_eq!(read("2027-01-01").unwrap(), "2026-12-31T23:00:00.000Z");
        for text in ["", "ago", "z", "nan", "20270101", "2027-02-30 10:00", "25:00", "14:05 CET", "14:05+é", "1798808700000-0"] {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
