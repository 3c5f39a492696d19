//! Requests of memcached clients, cut into chunks anywhere.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| ringkv::command::memcached::fuzz_translator(bytes));
