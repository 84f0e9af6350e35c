//! Durations: `50ms`, `1.5s`, `1h30m`, `7 days`.
//!
//! The unit is required: programs differ on what `300` means, and a misread election timeout causes an outage.
//!
//! The units and their lengths are those of the `humantime` crate. Its parser is not used, because it reads `5M` as five
//! months, and rejects some of Go's durations, such as `.5s` and `0.001h`.

use std::time::Duration;

use crate::units::number::Quantity;

const SECOND: u64 = 1_000_000_000;
const HOUR: u64 = 3_600 * SECOND;

/// The units that [`show_duration`] uses, longest first: the length in nanoseconds, and the spellings.
const CLOCK_UNITS: [(u64, &[&str]); 6] = [
    (HOUR, &["h", "hr", "hrs", "hour", "hours"]),
    (60 * SECOND, &["m", "min", "mins", "minute", "minutes"]),
    (SECOND, &["s", "sec", "secs", "second", "seconds"]),
    (1_000_000, &["ms", "msec", "millis", "millisecond", "milliseconds"]),
    // The micro sign and the Greek letter mu look the same.
    (1_000, &["us", "\u{b5}s", "\u{3bc}s", "usec", "micros", "microsecond", "microseconds"]),
    (1, &["ns", "nsec", "nanos", "nanosecond", "nanoseconds"]),
];

/// Longer units. A month has 30.44 days, and a year 365.25.
const CALENDAR_UNITS: [(u64, &[&str]); 4] = [
    (24 * HOUR, &["d", "day", "days"]),
    (7 * 24 * HOUR, &["w", "wk", "wks", "week", "weeks"]),
    (2_630_016 * SECOND, &["month", "months"]),
    (31_557_600 * SECOND, &["y", "yr", "yrs", "year", "years"]),
];

/// Parses a duration: one or more numbers, each with a unit, such as `500ms`, `1.5h`, `1h30m` or `7 days`.
///
/// # Errors
/// The text is malformed, lacks a unit, uses the ambiguous unit `M`, or overflows.
pub fn duration(text: &str) -> Result<Duration, String> {
    let invalid = || format!("invalid duration `{text}`: expected one such as 500ms, 1.5h or 7d");
    let too_long = || format!("duration `{text}` is too long");
    let mut rest = text.trim();
    let mut nanos = 0_u128;
    loop {
        let (quantity, after) = Quantity::split(rest).ok_or_else(invalid)?;
        let Quantity { number, unit } = quantity;
        let factor = match unit {
            "" if !after.is_empty() => return Err(invalid()),
            "" => {
                return Err(format!(
                    "missing unit in `{text}`: write {number}ms, {number}s, {number}h or {number}d"
                ));
            }
            "M" => {
                return Err(format!(
                    "ambiguous unit `M` in `{text}`: write {number}m for minutes, or {number}months"
                ));
            }
            _ => nanos_per(unit).ok_or_else(|| {
                format!("unknown unit `{unit}` in `{text}`: expected ns, us, ms, s, m, h, d or w")
            })?,
        };
        let part = quantity.times(factor).ok_or_else(too_long)?;
        nanos = nanos.checked_add(part).ok_or_else(too_long)?;
        rest = after;
        if rest.is_empty() {
            let fits = nanos <= Duration::MAX.as_nanos();
            return fits.then(|| Duration::from_nanos_u128(nanos)).ok_or_else(too_long);
        }
    }
}

/// Parses a duration in an option of etcd, where Go also allows a leading `+` and a `0` without a unit.
///
/// # Errors
/// The same as [`duration`].
pub fn go_duration(text: &str) -> Result<Duration, String> {
    match text.trim_prefix('+') {
        "0" => Ok(Duration::ZERO),
        unsigned => duration(unsigned),
    }
}

fn nanos_per(unit: &str) -> Option<u64> {
    let mut units = CLOCK_UNITS.iter().chain(&CALENDAR_UNITS);
    let found = units.find(|(_, names)| names.iter().any(|name| name.eq_ignore_ascii_case(unit)));
    found.map(|(nanos, _)| *nanos)
}

/// Formats a duration in hours and smaller units, such as `1m30s`. [`duration`] parses the result.
#[must_use]
pub fn show_duration(duration: Duration) -> String {
    if duration.is_zero() {
        return "0s".to_owned();
    }
    let mut rest = duration.as_nanos();
    let parts = CLOCK_UNITS.iter().filter_map(|(nanos, names)| {
        let count = rest / u128::from(*nanos);
        rest %= u128::from(*nanos);
        names.first().filter(|_| count > 0).map(|name| format!("{count}{name}"))
    });
    parts.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_common_spellings() {
        for (text, millis) in [
            ("0s", 0),
            ("50ms", 50),
            ("1.5s", 1_500),
            (".5s", 500),
            ("0.001h", 3_600),
            ("5min", 300_000),
            ("1m 30s", 90_000),
            (" 1 Minute 30 SECONDS ", 90_000),
            ("1.5h", 5_400_000),
            ("1h30m", 5_400_000),
            ("7d", 604_800_000),
            ("7D", 604_800_000),
            ("10 000 ms", 10_000),
            ("7000\u{b5}s", 7),
            ("7000\u{3bc}s", 7),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
    }

    #[test]
    fn errors_name_the_cause() {
        for (text, part) in [
            ("300", "write 300ms, 300s, 300h or 300d"),
            ("0", "missing unit"),
            ("1m30", "missing unit"),
            ("5M", "write 5m for minutes"),
            ("1H30M", "ambiguous"),
            ("1 fortnight", "unknown unit `fortnight`"),
            ("999999999999999999h", "too long"),
            ("18446744073709551615s 1000ms", "too long"),
        ] {
            let error = duration(text).unwrap_err();
            assert!(error.contains(part), "{text:?} gave {error:?}");
        }
        for text in ["", " ", "ms", ".s", "-1s", "1,5s", "1.2.3s", "1 30m", "1s!", "1:30"] {
            assert!(duration(text).unwrap_err().starts_with("invalid duration"), "{text:?}");
        }
    }

    #[test]
    fn go_allows_a_plus_sign_and_a_bare_zero() {
        assert_eq!(go_duration("0"), Ok(Duration::ZERO));
        assert_eq!(go_duration("+1h.5m"), Ok(Duration::from_secs(3_630)));
        assert!(go_duration("5").is_err() && go_duration("5M").is_err());
    }
}
