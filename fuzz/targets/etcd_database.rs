//! Fuzzes [`fuzz::etcd_database`].

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::etcd_database(input);
});
