//! Decimal numbers followed by a unit. Arithmetic is exact, which floating point would not be for `0.1s`.

/// Fractional digits beyond this are ignored. They are worth less than a byte or a nanosecond in every unit.
const FRACTION_DIGITS_MAX: usize = 20;

/// A number and its unit, such as `1.5` and `GiB`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quantity<'a> {
    pub(crate) number: &'a str,
    /// The letters after the number, if any.
    pub(crate) unit: &'a str,
}

impl<'a> Quantity<'a> {
    /// Splits a quantity off the front of `text`, and returns it with the rest. Returns `None` without a number.
    pub(crate) fn split(text: &'a str) -> Option<(Self, &'a str)> {
        let mut rest = skip_digits(text);
        // A space may group thousands, as in `10 000`.
        while let Some(group) = rest.strip_prefix(char::is_whitespace)
            && group.len() - skip_digits(group).len() == 3
        {
            rest = skip_digits(group);
        }
        let rest = rest.strip_prefix('.').map_or(rest, skip_digits);
        let number = &text[..text.len() - rest.len()];
        let rest = rest.trim_start();
        let (unit, rest) =
            rest.split_at(rest.find(|c: char| !c.is_alphabetic()).unwrap_or(rest.len()));
        number
            .contains(|c: char| c.is_ascii_digit())
            .then_some((Self { number, unit }, rest.trim_start()))
    }

    /// Multiplies the number by `factor`, rounding down. Returns `None` on overflow.
    pub(crate) fn times(self, factor: u64) -> Option<u128> {
        let (whole, fraction) = self.number.split_once('.').unwrap_or((self.number, ""));
        let fraction = &fraction[..fraction.len().min(FRACTION_DIGITS_MAX)];
        let scale = 10_u128.pow(u32::try_from(fraction.len()).ok()?);
        let factor = u128::from(factor);
        let part = integer(fraction)?.checked_mul(factor)? / scale;
        integer(whole)?.checked_mul(factor)?.checked_add(part)
    }
}

fn skip_digits(text: &str) -> &str {
    text.trim_start_matches(|c: char| c.is_ascii_digit())
}

fn integer(digits: &str) -> Option<u128> {
    let mut digits = digits.chars().filter_map(|c| c.to_digit(10));
    digits.try_fold(0_u128, |sum, digit| sum.checked_mul(10)?.checked_add(digit.into()))
}
