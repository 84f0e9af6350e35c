//! Fuzzes [`fuzz::json_bodies`].

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::json_bodies(input);
});
