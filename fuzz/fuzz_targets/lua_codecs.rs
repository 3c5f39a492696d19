//! JSON, MessagePack and `struct` in Lua.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| ringkv::script::fuzz::codecs(bytes));
