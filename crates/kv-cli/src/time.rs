//! Parses and formats points in the history: revisions, and times as people write them.

use std::path::Path;
use std::time::{Duration, SystemTime};

use kv_client_core::internals::Point;

use chrono::{
    DateTime, Days, Local, LocalResult, NaiveDate, NaiveDateTime, NaiveTime, SecondsFormat,
    TimeZone, Utc,
};

/// How far a time may be ahead of this machine's clock, since it may come from the cluster's.
const SKEW_MAX: Duration = Duration::from_secs(60);

const EXAMPLES: &str =
    "expected a revision, or a time such as 09:10, '2026-03-01 09:10', 2026-03-01T09:10:00Z or 2h";

/// Parses a revision or a time in the past.
pub(crate) fn point(text: &str) -> Result<Point, String> {
    let text = text.trim();
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return text.parse().map(Point::Revision).map_err(|error| error.to_string());
    }
    check_time_zone()?;
    let now = Local::now();
    let time = parse_time(text, &now)?;
    if time > SystemTime::from(now) + SKEW_MAX {
        return Err(format!("that is in the future: it is {}", format_time(now.into())));
    }
    Ok(Point::Time(time))
}

/// Parses a point in the history, and rejects revision 0.
pub(crate) fn nonzero_point(text: &str) -> Result<Point, String> {
    match point(text)? {
        Point::Revision(0) => Err("revisions start at 1".to_owned()),
        point @ (Point::Revision(_) | Point::Time(_)) => Ok(point),
    }
}

/// Parses the end of a period. A local time stands for the whole second, minute or day that it names.
pub(crate) fn end_point(text: &str) -> Result<Point, String> {
    let last = text.trim().rsplit([' ', 'T']).next().unwrap_or_default();
    let is = |format| NaiveTime::parse_from_str(last, format).is_ok();
    let is_day = date_and_time(last, Local::now().date_naive()).is_some();
    let seconds = [(is("%T"), 1), (is("%R"), 60), (is_day, 86_400)].into_iter().find(|it| it.0);
    Ok(match (point(text)?, seconds) {
        (Point::Time(start), Some((_, seconds))) => {
            Point::Time(start + Duration::from_secs(seconds) - Duration::from_millis(1))
        }
        (point, _) => point,
    })
}

/// Rejects a `TZ` such as `Europe/Berln`, which would silently mean another zone.
fn check_time_zone() -> Result<(), String> {
    const DATABASES: [&str; 3] = ["/usr/share/zoneinfo", "/share/zoneinfo", "/etc/zoneinfo"];
    let Ok(zone) = std::env::var("TZ") else { return Ok(()) };
    // A comma starts the rules of a POSIX zone, which may have slashes too.
    let name = zone.trim_start_matches(':');
    let is_name = name.contains('/') && !name.contains(',');
    if is_name && !DATABASES.iter().any(|it| Path::new(it).join(name).is_file()) {
        return Err(format!("TZ={zone} is not a known time zone: correct it, or install tzdata"));
    }
    Ok(())
}

/// Parses a time. One without an offset is in the time zone of `now`, and one without a date is its latest occurrence.
fn parse_time<Tz: TimeZone>(text: &str, now: &DateTime<Tz>) -> Result<SystemTime, String> {
    let with_offset = DateTime::parse_from_rfc3339(text);
    if let Ok(time) =
        with_offset.or_else(|_| DateTime::parse_from_str(&text.replace(' ', "T"), "%FT%R%#z"))
    {
        return Ok(time.into());
    }
    let local = if let Some(time) = time_of_day(text) {
        let today = now.date_naive().and_time(time);
        if today <= now.naive_local() + SKEW_MAX { today } else { today - Days::new(1) }
    } else if let Some(local) = date_and_time(text, now.date_naive()) {
        local
    } else {
        let age = text.strip_suffix("ago").unwrap_or(text).trim_end();
        let age = kv_units::duration(age).map_err(|_not_a_duration| EXAMPLES)?;
        let now = SystemTime::from(now.clone());
        return Ok(now
            .checked_sub(age)
            .unwrap_or(SystemTime::UNIX_EPOCH)
            .max(SystemTime::UNIX_EPOCH));
    };
    match now.timezone().from_local_datetime(&local) {
        LocalResult::Single(time) => Ok(time.into()),
        LocalResult::Ambiguous(one, other) => {
            let [one, other] =
                [one, other].map(|it| it.to_rfc3339_opts(SecondsFormat::AutoSi, false));
            Err(format!("{local} occurred twice when the clocks changed: use {one} or {other}"))
        }
        LocalResult::None => Err(format!("{local} was skipped when the clocks changed")),
    }
}

fn time_of_day(text: &str) -> Option<NaiveTime> {
    ["%R", "%T%.f"].iter().find_map(|format| NaiveTime::parse_from_str(text, format).ok())
}

fn date_and_time(text: &str, today: NaiveDate) -> Option<NaiveDateTime> {
    let (date, time) = text.split_once([' ', 'T']).unwrap_or((text, "00:00"));
    let date = match date {
        "today" => today,
        "yesterday" => today.pred_opt()?,
        // With a shorter year, the order of the fields would be a guess.
        date if date.find('-') == Some(4) => date.parse().ok()?,
        _ => return None,
    };
    Some(date.and_time(time_of_day(time.trim_start())?))
}

fn utc(time: SystemTime) -> DateTime<Utc> {
    let unix_ms = i64::try_from(kv_types::unix_ms(time)).ok();
    unix_ms.and_then(DateTime::from_timestamp_millis).unwrap_or_default()
}

/// Formats a time in RFC 3339, in the local time zone. The result parses as the same [`Point`].
pub(crate) fn format_time(time: SystemTime) -> String {
    utc(time).with_timezone(&Local).to_rfc3339_opts(SecondsFormat::Millis, true)
}

/// Like [`format_time`], in UTC, for output that programs read.
pub(crate) fn format_utc(time: SystemTime) -> String {
    utc(time).to_rfc3339_opts(SecondsFormat::Millis, true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_local_and_in_the_past() {
        let now = DateTime::parse_from_rfc3339("2026-03-01T10:00:00+02:00").unwrap();
        let parsed = |text| parse_time(text, &now).map(format_utc);
        for (text, expected) in [
            ("09:10", "2026-03-01T07:10:00.000Z"),
            ("9:10:30.25", "2026-03-01T07:10:30.250Z"),
            ("10:00:30", "2026-03-01T08:00:30.000Z"),
            ("23:30", "2026-02-28T21:30:00.000Z"),
            ("yesterday 09:10", "2026-02-28T07:10:00.000Z"),
            ("today", "2026-02-28T22:00:00.000Z"),
            ("2026-02-03", "2026-02-02T22:00:00.000Z"),
            ("2026-02-03 09:10", "2026-02-03T07:10:00.000Z"),
            ("2026-02-03T09:10:11", "2026-02-03T07:10:11.000Z"),
            ("2026-02-03T09:10Z", "2026-02-03T09:10:00.000Z"),
            ("2026-02-03 09:10-05:00", "2026-02-03T14:10:00.000Z"),
            ("2026-02-03T09:10:11.5+01:00", "2026-02-03T08:10:11.500Z"),
            ("2h", "2026-03-01T06:00:00.000Z"),
            ("1h30m ago", "2026-03-01T06:30:00.000Z"),
        ] {
            assert_eq!(parsed(text).as_deref(), Ok(expected), "{text}");
        }
        for text in ["", "25:00", "01-02-03", "03/01/2026", "2026-02-30", "-2h", "ago", "9.10"] {
            assert!(parsed(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_period_ends_with_the_unit_that_it_names() {
        for (text, extra_ms) in [
            ("2026-02-03", 86_399_999),
            ("2026-02-03 09:10", 59_999),
            ("2026-02-03T09:10:11", 999),
            ("2026-02-03 09:10:11.250", 0),
            ("2026-02-03T09:10:11Z", 0),
        ] {
            let Ok(Point::Time(start)) = point(text) else { panic!("{text}") };
            assert_eq!(
                end_point(text),
                Ok(Point::Time(start + Duration::from_millis(extra_ms))),
                "{text}"
            );
        }
        assert_eq!(end_point("7"), Ok(Point::Revision(7)));
    }

    #[test]
    fn numbers_are_revisions_and_the_future_is_rejected() {
        assert_eq!(point("0910"), Ok(Point::Revision(910)));
        assert!(point("2999-01-01").is_err_and(|error| error.contains("future")));
        let time = SystemTime::UNIX_EPOCH + Duration::from_millis(1_772_356_200_123);
        assert_eq!(point(&format_time(time)), Ok(Point::Time(time)));
    }
}
