//! Parses and formats points in the history: revisions, and times as people write them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::{
    Timestamp, ToSpan as _,
    civil::{Date, DateTime, Time},
    tz::{AmbiguousOffset, TimeZone},
};
use kv_client::{
    Client,
    tools::{Point, system_time},
};
use kv_types::Revision;
use kv_types::units::{show_utc, timestamp};

/// How far a time may be ahead of this machine's clock, since it may come from the cluster's.
const SKEW_MAX: Duration = Duration::from_secs(60);

const EXAMPLES: &str =
    "expected a revision, or a time such as 09:10, '2026-03-01 09:10', 2026-03-01T09:10:00Z or 2h";

/// A point in the history, as the user wrote it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum When {
    Revision(Revision),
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
    let now = SystemTime::now();
    match parse_time(text, now, local_zone())? {
        When::Time(time) if time > now + SKEW_MAX => {
            Err(format!("that is in the future: it is {}", format_time(now)))
        }
        when @ (When::Revision(_) | When::Time(_) | When::Ago(_)) => Ok(when),
    }
}

/// Parses a point in the history, and rejects revision 0.
pub(crate) fn nonzero_point(text: &str) -> Result<When, String> {
    Some(point(text)?)
        .filter(|it| *it != When::Revision(Revision::ZERO))
        .ok_or_else(|| "revisions start at 1".to_owned())
}

/// Parses the end of a period. A local time stands for the whole second, minute or day that it names.
pub(crate) fn end_point(text: &str) -> Result<When, String> {
    Ok(match point(text)? {
        When::Time(start) => When::Time(end_of(text, start)),
        when @ (When::Revision(_) | When::Ago(_)) => when,
    })
}

fn end_of(text: &str, start: SystemTime) -> SystemTime {
    let last = text.trim().rsplit([' ', 'T']).next().unwrap_or_default();
    let is = |format| Time::strptime(format, last).is_ok();
    let day = timestamp(start).to_zoned_datetime(TimeZone::system());
    let next = if is("%T") {
        start + Duration::from_secs(1)
    } else if is("%R") {
        start + Duration::from_secs(60)
    } else if date_and_time(last, day.date()).is_some() {
        day.tomorrow().and_then(|it| it.start_of_day()?.try_into()).unwrap_or(start)
    } else {
        return start;
    };
    next - Duration::from_millis(1)
}

/// Returns this machine's time zone. A `TZ` such as `Europe/Berln` or `PST` is an error, since it would silently mean UTC.
fn local_zone() -> Result<TimeZone, String> {
    TimeZone::try_system().or_else(|_unknown| match std::env::var("TZ") {
        Ok(zone) if !["UTC", "Etc/UTC", "GMT"].contains(&zone.trim_prefix(':')) => {
            Err(format!("TZ={zone} is not a known time zone: correct it, or install tzdata"))
        }
        // Containers often have no database of time zones.
        Ok(_) | Err(_) => Ok(TimeZone::UTC),
    })
}

/// Parses a time. One without an offset needs the `zone`, and one without a date is its latest occurrence.
fn parse_time(text: &str, now: SystemTime, zone: Result<TimeZone, String>) -> Result<When, String> {
    let at = |time: Timestamp| {
        time.try_into().map(When::Time).map_err(|_out_of_range| EXAMPLES.to_owned())
    };
    // The offset may follow a space, as in the output of `git log` and `psql`.
    if let Ok(time) = text.replacen(' ', "T", 1).replace(' ', "").parse::<Timestamp>() {
        return at(time);
    }
    if let Some(text) = text.strip_suffix("UTC") {
        return parse_time(text.trim_end(), now, Ok(TimeZone::UTC));
    }
    let local_now = zone.as_ref().unwrap_or(&TimeZone::UTC).to_datetime(timestamp(now));
    let local = if let Some(time) = time_of_day(text) {
        let today = local_now.date().to_datetime(time);
        if today <= local_now + SKEW_MAX { today } else { today - 1.day() }
    } else if let Some(local) = date_and_time(text, local_now.date()) {
        local
    } else {
        let age = text.trim_suffix("ago").trim_end();
        return Ok(When::Ago(kv_types::units::duration(age).map_err(|_not_a_duration| EXAMPLES)?));
    };
    let (time, shown) = (zone?.to_ambiguous_timestamp(local), local.strftime("%F %T"));
    match time.offset() {
        AmbiguousOffset::Unambiguous { .. } => {
            at(time.unambiguous().map_err(|_out_of_range| EXAMPLES)?)
        }
        AmbiguousOffset::Fold { before, after } => {
            let [one, other] = [before, after].map(|offset| {
                offset.to_timestamp(local).unwrap_or_default().display_with_offset(offset)
            });
            Err(format!("{shown} occurred twice when the clocks changed: use {one} or {other}"))
        }
        AmbiguousOffset::Gap { .. } => Err(format!("{shown} was skipped when the clocks changed")),
    }
}

fn time_of_day(text: &str) -> Option<Time> {
    ["%R", "%T%.f"].iter().find_map(|format| Time::strptime(format, text).ok())
}

fn date_and_time(text: &str, today: Date) -> Option<DateTime> {
    let (date, time) = text.split_once([' ', 'T']).unwrap_or((text, "00:00"));
    let date = match date {
        "today" => today,
        "yesterday" => today.yesterday().ok()?,
        // With a shorter year, the order of the fields would be a guess.
        date if date.find('-') == Some(4) => Date::strptime("%F", date).ok()?,
        _ => return None,
    };
    Some(date.to_datetime(time_of_day(time.trim_start())?))
}

/// Formats a time in RFC 3339, in the local time zone. The result parses as the same [`When`].
pub(crate) fn format_time(time: SystemTime) -> String {
    kv_backup::continuous::time_text(kv_types::unix_ms(time))
}

/// Like [`format_time`], in UTC, for output that programs read.
pub(crate) fn format_utc(time: SystemTime) -> String {
    show_utc(time, 3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_local_and_in_the_past() {
        let now = "2026-03-01T10:00:00+02:00".parse::<Timestamp>().unwrap().try_into().unwrap();
        let zone = || Ok(TimeZone::fixed(jiff::tz::offset(2)));
        let parsed = |text| match parse_time(text, now, zone())?.relative_to(now) {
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
        assert_eq!(end_point("7"), Ok(When::Revision(Revision(7))));
    }

    #[test]
    fn a_change_of_the_clocks_is_never_guessed() {
        let berlin = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let error = |text| parse_time(text, SystemTime::now(), Ok(berlin.clone())).unwrap_err();
        assert!(error("2026-03-29 02:30").contains("was skipped"));
        assert!(
            error("2026-10-25 02:30")
                .ends_with("use 2026-10-25T02:30:00+02:00 or 2026-10-25T02:30:00+01:00")
        );
    }

    #[test]
    fn only_local_times_need_a_time_zone() {
        let parsed = |text| parse_time(text, SystemTime::now(), Err("unknown".to_owned()));
        assert_eq!(parsed("09:10"), Err("unknown".to_owned()));
        assert!(["2h", "09:10 UTC", "2026-02-03T09:10Z"].into_iter().all(|it| parsed(it).is_ok()));
    }

    #[test]
    fn numbers_are_revisions_and_the_future_is_rejected() {
        assert_eq!(point("0910"), Ok(When::Revision(Revision(910))));
        assert!(point("2999-01-01").is_err_and(|error| error.contains("future")));
        let time = SystemTime::UNIX_EPOCH + Duration::from_millis(1_772_356_200_123);
        assert_eq!(point(&format_time(time)), Ok(When::Time(time)));
    }
}
