//! Durations and sizes as text, under the names that earlier releases gave these functions of [`kv_units`].

pub use kv_types::units::{
    duration as parse_duration, show_duration, show_size, size as parse_size,
};
