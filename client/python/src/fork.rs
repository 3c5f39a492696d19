//! Values that a forked child must leave alone.
//!
//! A child shares its parent's sockets and epoll instance. Even dropping a socket there would remove it from the parent's epoll set.
//! Its locks may also be held by threads that the child does not have.

/// A value that only the process that made it can use or drop.
pub struct ProcessBound<T> {
    pid: u32,
    value: Option<T>,
}

impl<T> ProcessBound<T> {
    pub fn new(value: T) -> ProcessBound<T> {
        ProcessBound { pid: std::process::id(), value: Some(value) }
    }

    /// `None` in a child.
    pub fn get(&self) -> Option<&T> {
        self.value.as_ref().filter(|_| self.pid == std::process::id())
    }

    /// `None` in a child.
    pub fn get_mut(&mut self) -> Option<&mut T> {
        self.value.as_mut().filter(|_| self.pid == std::process::id())
    }
}

impl<T> Drop for ProcessBound<T> {
    fn drop(&mut self) {
        if self.get().is_none() {
            std::mem::forget(self.value.take());
        }
    }
}
