//! Lua patterns, compared with Lua's own matcher.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| ringkv::script::fuzz::patterns(bytes));
