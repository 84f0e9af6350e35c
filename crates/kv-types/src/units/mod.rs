//! Parses durations, sizes and endpoints, so that the server, `kvctl` and the client library accept the same spellings.
//!
//! ```
//! use std::time::Duration;
//!
//! assert_eq!(kv_types::units::duration("1h30m")?, Duration::from_secs(5400));
//! assert_eq!(kv_types::units::size("1.5GiB")?, 3 << 29);
//! assert_eq!(kv_types::units::endpoints("http://kv-0/,")?[0].address, "kv-0:3331");
//! # Ok::<(), String>(())
//! ```
//!
//! It also reads text files, escapes the control characters in text that is printed or logged, and lists the warnings that the programs may print.
//!
//! Ambiguous input is rejected. An error is a message for the user that quotes the input and shows a valid form.

mod address;
mod controls;
mod count;
mod duration;
mod endpoint;
#[cfg(test)]
mod properties;
mod size;
mod text;
mod time;
mod warning;

pub use self::address::{Address, AddressError, host_of};
pub use self::controls::{is_control, replace_controls, sanitize_json};
pub use self::count::counted;
pub use self::duration::{duration, go_duration, show_duration};
pub use self::endpoint::{CLIENT_PORT, Endpoint, endpoints, endpoints_with_default_port};
pub use self::size::{show_size, size};
pub use self::text::{decode_text, read_text};
pub use self::time::{show_utc, timestamp};
pub use self::warning::Warning;
