//! Lua scripts at a real node: large inputs, long library calls and `SCRIPT KILL`.
