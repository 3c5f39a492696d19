//! The writes of a native connection that may not be durable yet.
//!
//! A get may skip such a write of another client, and show the value before it. It must not skip one of its own client.

use crate::flow::receipt::Receipt;
use ringkv_base::record::Token;
use std::cell::Cell;

/// Keys share these slots. A shared slot only makes a get wait that could have been answered.
const SLOTS: usize = 32;

/// The receipt of a connection's last write, for each slot of keys.
#[derive(Default)]
pub struct OwnWrites([Cell<Receipt>; SLOTS]);

impl OwnWrites {
    /// The connection has written the key of this token.
    pub fn note(&self, token: Token, receipt: Receipt) {
        self.slot(token).update(|earlier| earlier.and(receipt));
    }

    /// Covers all that the connection has written to the key of this token.
    pub fn receipt(&self, token: Token) -> Receipt {
        self.slot(token).get()
    }

    fn slot(&self, token: Token) -> &Cell<Receipt> {
        &self.0[token as usize % SLOTS]
    }
}
