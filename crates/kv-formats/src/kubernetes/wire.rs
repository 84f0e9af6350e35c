//! Protobuf's wire format, without a schema.

/// The value of a field.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Value<'a> {
    /// A varint, or a number of fixed width.
    Number(u64),
    Bytes(&'a [u8]),
}

pub(crate) fn varint(input: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *input.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// Consumes a field, and returns its number and value. Returns `None` if the input is malformed or has ended.
pub(crate) fn next<'a>(input: &mut &'a [u8]) -> Option<(u64, Value<'a>)> {
    let tag = varint(input).filter(|tag| *tag >> 3 > 0)?;
    let value = match tag & 7 {
        0 => Value::Number(varint(input)?),
        1 => Value::Number(u64::from_le_bytes(input.split_off(..8)?.try_into().ok()?)),
        2 => {
            let length = usize::try_from(varint(input)?).ok()?;
            Value::Bytes(input.split_off(..length)?)
        }
        5 => Value::Number(u32::from_le_bytes(input.split_off(..4)?.try_into().ok()?).into()),
        _ => return None,
    };
    Some((tag >> 3, value))
}

fn find(mut message: &[u8], number: u64) -> Option<Value<'_>> {
    std::iter::from_fn(|| next(&mut message)).find(|it| it.0 == number).map(|it| it.1)
}

pub(crate) fn bytes(message: &[u8], number: u64) -> Option<&[u8]> {
    let Value::Bytes(bytes) = find(message, number)? else { return None };
    Some(bytes)
}

pub(crate) fn text(message: &[u8], number: u64) -> Option<&str> {
    str::from_utf8(bytes(message, number)?).ok()
}

pub(crate) fn number(message: &[u8], number: u64) -> Option<u64> {
    let Value::Number(value) = find(message, number)? else { return None };
    Some(value)
}
