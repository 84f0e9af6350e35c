//! Fuzzes [`fuzz::etcd_wal`].

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::etcd_wal(input);
});
