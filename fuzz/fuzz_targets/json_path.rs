//! A JSONPath and a document.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| ringkv::json::fuzz::path(bytes));
