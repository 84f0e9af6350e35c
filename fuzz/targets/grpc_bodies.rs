//! Fuzzes [`fuzz::grpc_bodies`].

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::grpc_bodies(input);
});
