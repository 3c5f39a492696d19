//! A partition without root: a node of `ringkv local` can be told to hear no other node, and to tell them nothing.

use std::sync::atomic::{AtomicBool, Ordering};

/// `ringkv local` sets this in the environment of its nodes. Other nodes cannot be cut off.
pub const VARIABLE: &str = "RINGKV_LOCAL";

static IS_ALLOWED: AtomicBool = AtomicBool::new(false);
static IS_CUT_OFF: AtomicBool = AtomicBool::new(false);

pub fn allow() {
    IS_ALLOWED.store(true, Ordering::Relaxed);
}

/// False: this node takes no part in drills.
pub fn set_cut_off(is_cut_off: bool) -> bool {
    let is_allowed = IS_ALLOWED.load(Ordering::Relaxed);
    IS_CUT_OFF.store(is_allowed && is_cut_off, Ordering::Relaxed);
    is_allowed
}

#[inline]
pub fn is_cut_off() -> bool {
    IS_CUT_OFF.load(Ordering::Relaxed)
}
