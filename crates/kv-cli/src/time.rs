//! Parses and formats points in the history: revisions, and times as people write them.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kv_client::{
    Client,
    tools::{Point, system_time},
};

use chrono::{
    DateTime, Days, FixedOffset, Local, LocalResult, NaiveDate, NaiveDateTime, NaiveTime,
    SecondsFormat, TimeZone, Utc,
};

/// How far a time may be ahead of this machine's clock, since it may come from the cluster's.
const SKEW_MAX: Duration = Duration::from_secs(60);

const EXAMPLES: &str =
    "expected a revision, or a time such as 09:10, '2026-03-01 09:10', 2026-03-01T09:10:00Z or 2h";

/// A point in the history, as the user wrote it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum When {
    Revision(u64),
    Time(SystemTime),
    /// A duration before now, which depends on whose clock is asked.
    Ago(Duration),
}

impl When {
    /// Resolves a relative time by the cluster's clock, which has dated the revisions.
    pub(crate) async fn in_cluster(self, kv: &Client) -> Point {
        let unix_ms = if let Self::Ago(_) = self { kv.cluster().unix_ms().await } else { None };
        self.relative_to(unix_ms.map_or_else(SystemTime::now, system_time))
    }

    /// Resolves a relative time by this machine's clock.
    pub(crate) fn here(self) -> Point {
        self.relative_to(SystemTime::now())
    }

    fn relative_to(self, now: SystemTime) -> Point {
        match self {
            Self::Revision(revision) => Point::Revision(revision),
            Self::Time(time) => Point::Time(time),
            Self::Ago(age) => {
                Point::Time(now.checked_sub(age).unwrap_or(UNIX_EPOCH).max(UNIX_EPOCH))
            }
        }
    }
}

/// Parses a revision or a time in the past.
pub(crate) fn point(text: &str) -> Result<When, String> {
    let text = text.trim();
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return text.parse().map(When::Revision).map_err(|error| error.to_string());
    }
    let now = Local::now();
    match parse_time(text, &now, check_time_zone)? {
        When::Time(time) if time > SystemTime::from(now) + SKEW_MAX => {
            Err(format!("that is in the future: it is {}", format_time(now.into())))
        }
        when @ (When::Revision(_) | When::Time(_) | When::Ago(_)) => Ok(when),
    }
}

/// Parses a point in the history, and rejects revision 0.
pub(crate) fn nonzero_point(text: &str) -> Result<When, String> {
    Some(point(text)?)
        .filter(|it| *it != When::Revision(0))
        .ok_or_else(|| "revisions start at 1".to_owned())
}

/// Parses the end of a period. A local time stands for the whole second, minute or day that it names.
pub(crate) fn end_point(text: &str) -> Result<When, String> {
    Ok(match point(text)? {
        When::Time(start) => When::Time(end_of(text, start, &Local)),
        when @ (When::Revision(_) | When::Ago(_)) => when,
    })
}

fn end_of<Tz: TimeZone>(text: &str, start: SystemTime, zone: &Tz) -> SystemTime {
    let last = text.trim().rsplit([' ', 'T']).next().unwrap_or_default();
    let is = |format| NaiveTime::parse_from_str(last, format).is_ok();
    let date = |time| utc(time).with_timezone(zone).date_naive();
    let next = if is("%T") {
        start + Duration::from_secs(1)
    } else if is("%R") {
        start + Duration::from_secs(60)
    } else if date_and_time(last, date(start)).is_some() {
        // A day on which the clocks change is longer or shorter, by a multiple of half an hour.
        let mut half_hours = (1..100).map(|count| start + Duration::from_secs(30 * 60) * count);
        half_hours.find(|time| date(*time) > date(start)).unwrap_or(start)
    } else {
        return start;
    };
    next - Duration::from_millis(1)
}

/// Rejects a `TZ` such as `Europe/Berln` or `PST`, which would silently mean another zone.
fn check_time_zone() -> Result<(), String> {
    match std::env::var("TZ") {
        Ok(zone) if !is_time_zone(&zone) => {
            Err(format!("TZ={zone} is not a known time zone: correct it, or install tzdata"))
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

fn is_time_zone(zone: &str) -> bool {
    const DATABASES: [&str; 3] = ["/usr/share/zoneinfo", "/share/zoneinfo", "/etc/zoneinfo"];
    let name = zone.trim_start_matches(':');
    // A POSIX zone states its offset. Its rules, after a comma, may have slashes too.
    let offset = name.split(',').next().unwrap_or_default();
    let is_posix = offset.contains(|it: char| it.is_ascii_digit()) && !offset.contains('/');
    is_posix
        || ["", "UTC", "GMT", "localtime"].contains(&name)
        || DATABASES.iter().any(|it| Path::new(it).join(name).is_file())
}

/// Parses a time. One without an offset is in the time zone of `now`, if `check_zone` accepts that, and one without a date is
/// its latest occurrence.
fn parse_time<Tz: TimeZone>(
    text: &str,
    now: &DateTime<Tz>,
    check_zone: fn() -> Result<(), String>,
) -> Result<When, String> {
    if let Some(time) = with_offset(text) {
        return Ok(When::Time(time.into()));
    }
    if let Some(text) = text.strip_suffix("UTC") {
        return parse_time(text.trim_end(), &now.to_utc(), || Ok(()));
    }
    let local = if let Some(time) = time_of_day(text) {
        let today = now.date_naive().and_time(time);
        if today <= now.naive_local() + SKEW_MAX { today } else { today - Days::new(1) }
    } else if let Some(local) = date_and_time(text, now.date_naive()) {
        local
    } else {
        let age = text.trim_suffix("ago").trim_end();
        return Ok(When::Ago(kv_types::units::duration(age).map_err(|_not_a_duration| EXAMPLES)?));
    };
    check_zone()?;
    match now.timezone().from_local_datetime(&local) {
        LocalResult::Single(time) => Ok(When::Time(time.into())),
        LocalResult::Ambiguous(one, other) => {
            let [one, other] =
                [one, other].map(|it| it.to_rfc3339_opts(SecondsFormat::AutoSi, false));
            Err(format!("{local} occurred twice when the clocks changed: use {one} or {other}"))
        }
        LocalResult::None => Err(format!("{local} was skipped when the clocks changed")),
    }
}

/// Parses a date and a time with an offset, which may follow a space, as in the output of `git log` and `psql`.
fn with_offset(text: &str) -> Option<DateTime<FixedOffset>> {
    let joined = text.replacen(' ', "T", 1).replace(' ', "");
    let mut formats = ["%FT%T%.f%#z", "%FT%R%#z"].into_iter();
    let rfc_3339 = DateTime::parse_from_rfc3339(text).ok();
    rfc_3339.or_else(|| formats.find_map(|it| DateTime::parse_from_str(&joined, it).ok()))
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

/// Formats a time in RFC 3339, in the local time zone. The result parses as the same [`When`].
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
        let parsed = |text| match parse_time(text, &now, || Ok(()))?.relative_to(now.into()) {
            Point::Time(time) => Ok(format_utc(time)),
            Point::Revision(_) => Err(text.to_owned()),
        };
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
            ("2026-02-03 09:10:11 +0000", "2026-02-03T09:10:11.000Z"),
            ("2026-02-03 09:10:11.25-05", "2026-02-03T14:10:11.250Z"),
            ("2026-02-03 09:10:11 +0000 UTC", "2026-02-03T09:10:11.000Z"),
            ("2026-02-03 09:10 UTC", "2026-02-03T09:10:00.000Z"),
            ("07:10 UTC", "2026-03-01T07:10:00.000Z"),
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
            let Ok(When::Time(start)) = point(text) else { panic!("{text}") };
            assert_eq!(
                end_point(text),
                Ok(When::Time(start + Duration::from_millis(extra_ms))),
                "{text}"
            );
        }
        assert_eq!(end_point("7"), Ok(When::Revision(7)));
    }

    #[test]
    fn a_time_zone_needs_a_file_or_an_offset() {
        for zone in ["", "UTC", "UTC0", "PST8PDT", "<+03>-3", "CET-1CEST,M3.5.0,M10.5.0/3"] {
            assert!(is_time_zone(zone), "{zone}");
        }
        for zone in ["PST", "Berlin", "Europe/Berln", "Etc/GMT+99"] {
            assert!(!is_time_zone(zone), "{zone}");
        }
    }

    #[test]
    fn numbers_are_revisions_and_the_future_is_rejected() {
        assert_eq!(point("0910"), Ok(When::Revision(910)));
        assert!(point("2999-01-01").is_err_and(|error| error.contains("future")));
        let time = SystemTime::UNIX_EPOCH + Duration::from_millis(1_772_356_200_123);
        assert_eq!(point(&format_time(time)), Ok(When::Time(time)));
    }
}
