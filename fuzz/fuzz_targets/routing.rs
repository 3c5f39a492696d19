//! A routing table, a command table, a call id, or the words of a transaction.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| ringkv::wire::fuzz::routing(bytes));
