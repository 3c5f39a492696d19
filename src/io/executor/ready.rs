//! The queues of ready tasks, and the wakers that fill them.
//!
//! A request wakes several tasks, and atomic operations would wait for each store before them. So wakers count with `Rc`. The type `Waker`
//! may go to any thread, so each use checks the thread first, and panics on another one. Cores wake each other with `Io::wake`.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::task::{RawWaker, RawWakerVTable, Waker};

pub(crate) const CLASSES: usize = 5;

/// The ready tasks of each class, oldest first.
pub(crate) type Ready = RefCell<[VecDeque<Rc<Header>>; CLASSES]>;

/// What a waker knows of its task.
pub(crate) struct Header {
    pub index: usize,
    pub generation: u64,
    pub class: Cell<u8>,
    pub is_queued: Cell<bool>,
    ready: Weak<Ready>,
    thread: usize,
}

/// A number that no other living thread has.
#[inline]
fn thread() -> usize {
    thread_local!(static MARK: Cell<u8> = const { Cell::new(0) });
    MARK.with(|mark| mark.as_ptr().addr())
}

/// The waker of a new task.
pub(crate) fn waker_of(ready: &Rc<Ready>, index: usize, generation: u64, class: u8) -> Waker {
    let header = Header { index, generation, class: class.into(), is_queued: false.into(), ready: Rc::downgrade(ready), thread: thread() };
    // SAFETY: the waker owns one count of the header. The functions of `VTABLE` touch counts and cells only on this thread.
    unsafe { Waker::new(Rc::into_raw(Rc::new(header)).cast(), &VTABLE) }
}

// SAFETY: `Waker` calls these with the pointer from `waker_of`. Those that consume the waker take its count, and the others add one.
static VTABLE: RawWakerVTable = unsafe {
    RawWakerVTable::new(
        |data| RawWaker::new(Rc::into_raw(header_at(data, true)).cast(), &VTABLE),
        |data| enqueue(header_at(data, false)),
        |data| enqueue(header_at(data, true)),
        |data| drop(header_at(data, false)),
    )
};

/// # Safety
/// `data` belongs to a waker from `waker_of`. Unless it `stays`, that waker is not used again.
#[inline(always)]
unsafe fn header_at(data: *const (), stays: bool) -> Rc<Header> {
    let header = data.cast::<Header>();
    // SAFETY: the waker's count keeps the header alive. Its `thread` never changes, so any thread may read it.
    unsafe {
        assert!((*header).thread == thread(), "a task's waker has left its thread");
        if stays {
            Rc::increment_strong_count(header);
        }
        Rc::from_raw(header)
    }
}

#[inline]
fn enqueue(header: Rc<Header>) {
    if !header.is_queued.replace(true)
        && let Some(ready) = header.ready.upgrade()
    {
        let class = usize::from(header.class.get());
        ready.borrow_mut()[class].push_back(header);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_is_queued_once_and_its_header_goes_with_its_last_waker() {
        let ready = Rc::<Ready>::default();
        let waker = waker_of(&ready, 7, 1, 2);
        let other = waker.clone();
        assert!(other.will_wake(&waker));
        waker.wake_by_ref();
        other.wake();
        assert_eq!(ready.take().map(|queue| queue.len()), [0, 0, 1, 0, 0]);
        assert_eq!(Rc::weak_count(&ready), 1);
        drop(waker);
        assert_eq!(Rc::weak_count(&ready), 0);
    }

    #[test]
    fn another_thread_cannot_use_a_waker() {
        let ready = Rc::<Ready>::default();
        let waker = waker_of(&ready, 7, 1, 0);
        assert!(std::thread::scope(|scope| scope.spawn(|| waker.wake_by_ref()).join()).is_err());
        assert!(ready.borrow()[0].is_empty());
    }
}
