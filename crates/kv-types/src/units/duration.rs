//! Durations: `50ms`, `1.5s`, `1h30m`, `7 days`.
//!
//! The unit is required: programs differ on what `300` means, and a misread election timeout causes an outage.

use std::time::Duration;

use jiff::{civil::date, fmt::friendly::SpanParser};

/// Parses a duration: one or more numbers, each with a unit, such as `500ms`, `1.5h`, `1h30m` or `7 days`.
///
/// Months and years count from a first of January, so a year has 365 days.
///
/// # Errors
/// The text is malformed, lacks a unit, or overflows.
pub fn duration(text: &str) -> Result<Duration, String> {
    let number = text.trim();
    if !number.is_empty() && number.bytes().all(|it| it.is_ascii_digit()) {
        return Err(format!(
            "missing unit in `{text}`: write {number}ms, {number}s, {number}h or {number}d"
        ));
    }
    if text.split(|it: char| !it.is_alphabetic()).any(|unit| unit == "M") {
        return Err(format!("ambiguous unit `M` in `{text}`: write m for minutes, or months"));
    }
    let span = SpanParser::new().parse_span(number.to_ascii_lowercase());
    let signed = span.and_then(|span| span.to_duration(date(1970, 1, 1)));
    // The library would read `1,000ms` as a millisecond, and a mistyped time of day as hours.
    let is_ambiguous = text.contains([',', ':']);
    signed.and_then(Duration::try_from).ok().filter(|_| !is_ambiguous).ok_or_else(|| {
        format!(
            "invalid duration `{text}`: expected one such as 500ms, 1.5h or 7d, in ns, us, ms, s, m, h, d or w"
        )
    })
}

/// Parses a duration in an option of etcd, where Go also allows a `0` without a unit.
///
/// # Errors
/// The same as [`duration`].
pub fn go_duration(text: &str) -> Result<Duration, String> {
    if text.trim_prefix('+') == "0" { Ok(Duration::ZERO) } else { duration(text) }
}

/// Formats a duration in hours and smaller units, such as `1m30s`. [`duration`] parses the result.
#[must_use]
pub fn show_duration(duration: Duration) -> String {
    if duration.is_zero() {
        return "0s".to_owned();
    }
    const SECOND: u128 = 1_000_000_000;
    const UNITS: [(u128, &str); 6] = [
        (3_600 * SECOND, "h"),
        (60 * SECOND, "m"),
        (SECOND, "s"),
        (1_000_000, "ms"),
        (1_000, "us"),
        (1, "ns"),
    ];
    let mut rest = duration.as_nanos();
    let parts = UNITS.iter().filter_map(|(nanos, unit)| {
        let count = rest / nanos;
        rest %= nanos;
        (count > 0).then(|| format!("{count}{unit}"))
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
            ("0.001h", 3_600),
            ("5min", 300_000),
            ("1m 30s", 90_000),
            (" 1 Minute 30 SECONDS ", 90_000),
            ("1.5h", 5_400_000),
            ("1h30m", 5_400_000),
            ("7d", 604_800_000),
            ("7D", 604_800_000),
            ("2 weeks", 1_209_600_000),
            ("1y", 365 * 86_400_000),
            ("7000\u{b5}s", 7),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
    }

    #[test]
    fn errors_name_the_cause() {
        assert!(duration("300").unwrap_err().ends_with("write 300ms, 300s, 300h or 300d"));
        assert!(duration("0").unwrap_err().starts_with("missing unit"));
        for text in ["5M", "1H30M"] {
            assert!(duration(text).unwrap_err().starts_with("ambiguous unit `M`"), "{text:?}");
        }
        let malformed = ["", " ", "ms", ".s", "-1s", "1s ago", "1.2.3s", "1s!", "1 fortnight"];
        let ambiguous = ["1m30", "1,000ms", "1 30m", "1:30", "24:00:00"];
        let too_long = ["999999999999999999h", "18446744073709551615s 1000ms"];
        for text in [&malformed[..], &ambiguous, &too_long].concat() {
            assert!(duration(text).unwrap_err().starts_with("invalid duration"), "{text:?}");
        }
    }

    #[test]
    fn go_allows_a_plus_sign_and_a_bare_zero() {
        assert_eq!(go_duration("0"), Ok(Duration::ZERO));
        assert_eq!(go_duration("+1h0.5m"), Ok(Duration::from_secs(3_630)));
        assert!(go_duration("5").is_err() && go_duration("5M").is_err());
    }
}
