//! Fuzzes [`fuzz::backup_files`].

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::backup_files(input);
});
