//! An RDB file or an AOF.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| drop(ringkv::import::fuzz::file(bytes)));
