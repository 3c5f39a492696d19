//! JSON, as a client sends it.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| ringkv::json::fuzz::text(bytes));
