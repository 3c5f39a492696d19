//! Calls of Lua's table, string and base functions.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| ringkv::script::fuzz::tables(bytes));
