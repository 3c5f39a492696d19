//! Bugs that the simulator plants to show that its checks find them.

/// Gives an enum of such bugs the method `is_in`, with this visibility.
#[macro_export]
macro_rules! plantable {
    ($visibility:vis $bugs:ident) => {
        impl $bugs {
            /// Whether this bug is the planted one. In a release build that is a constant, so the compiler drops the bug's code.
            #[inline(always)]
            $visibility fn is_in(self, planted: Option<$bugs>) -> bool {
                cfg!(debug_assertions) && planted == Some(self)
            }
        }
    };
}
