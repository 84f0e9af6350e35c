//! [`Query`]: the parameters in a URL. They are percent-encoded bytes, since a key need not be UTF-8.

use std::str::FromStr;

use bytes::Bytes;
use hyper::Uri;
use kv_net::percent_decode;
use kv_types::Fault;

/// The query of a URL. A `+` stands for itself.
#[derive(Clone, Copy, Debug)]
pub(super) struct Query<'a>(&'a str);

impl<'a> Query<'a> {
    pub(super) fn of(uri: &'a Uri) -> Self {
        Self(uri.query().unwrap_or_default())
    }

    /// Returns the last value of a parameter, without decoding it.
    pub(super) fn raw(self, name: &str) -> Option<&'a str> {
        let mut pairs = self.0.rsplit('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        pairs.find_map(|(found, value)| (found == name).then_some(value))
    }

    /// Returns the decoded value of a parameter, which is empty if it is missing.
    pub(super) fn bytes(self, name: &str) -> Result<Bytes, Fault> {
        percent_decode(self.raw(name).unwrap_or_default())
            .ok_or_else(|| invalid(name, "has a % that is not followed by two hexadecimal digits"))
    }

    /// Returns whether a parameter is `yes`.
    pub(super) fn flag(self, name: &str) -> bool {
        self.raw(name) == Some("yes")
    }

    pub(super) fn number<T: FromStr>(self, name: &str) -> Result<Option<T>, Fault> {
        let parse = |text: &str| text.parse().map_err(|_invalid| invalid(name, "is not a number"));
        self.raw(name).map(parse).transpose()
    }

    pub(super) fn required_number<T: FromStr>(self, name: &str) -> Result<T, Fault> {
        self.number(name)?.ok_or_else(|| invalid(name, "is missing"))
    }
}

fn invalid(name: &str, problem: &str) -> Fault {
    Fault::BadInput { reason: format!("the parameter `{name}` {problem}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_bytes_and_numbers() {
        let query = Query("key=a+b%2f%FF%00&empty&at=7&bad=%4&sign=%+1");
        assert_eq!(query.bytes("key"), Ok(Bytes::from_static(b"a+b/\xff\0")));
        assert_eq!((query.bytes("empty"), query.bytes("none")), (Ok("".into()), Ok("".into())));
        assert_eq!((query.number::<u8>("at"), query.number::<u8>("none")), (Ok(Some(7)), Ok(None)));
        assert!(query.bytes("bad").is_err() && query.bytes("sign").is_err());
        assert!(query.number::<u8>("key").is_err() && query.required_number::<u8>("none").is_err());
    }
}
