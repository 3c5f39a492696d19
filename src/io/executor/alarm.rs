//! A timer that one task waits for, and that others move or cancel without waking it. So a timeout that seldom passes costs no wake-up.

use super::{Inner, Sleep};
use crate::Io;
use ringkv_base::time::Mono;
use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// One task calls `rung`. Any task of its core may call the other methods.
pub struct Alarm {
    inner: Rc<Inner>,
    sleep: RefCell<Option<Sleep>>,
    waiter: RefCell<Option<Waker>>,
}

impl Alarm {
    pub fn new(io: &Io) -> Alarm {
        Alarm { inner: io.inner.clone(), sleep: RefCell::default(), waiter: RefCell::default() }
    }

    pub fn set(&self, at: Mono) {
        let mut sleep = self.sleep.borrow_mut();
        if sleep.as_ref().is_some_and(|sleep| sleep.at == at) {
            return;
        }
        let sleep = Pin::new(sleep.insert(Sleep::new(&self.inner, at)));
        if let Some(waiter) = &*self.waiter.borrow()
            && sleep.poll(&mut Context::from_waker(waiter)).is_ready()
        {
            waiter.wake_by_ref();
        }
    }

    /// Sets it, unless it is set for an earlier time.
    #[inline]
    pub fn set_no_later(&self, at: Mono) {
        if self.sleep.borrow().as_ref().is_none_or(|sleep| at < sleep.at) {
            self.set(at);
        }
    }

    pub fn cancel(&self) {
        self.sleep.take();
    }

    /// Waits until it is set and that time has come. Afterwards it is not set.
    pub async fn rung(&self) {
        poll_fn(|context| {
            self.waiter.replace(Some(context.waker().clone()));
            self.sleep.borrow_mut().as_mut().map_or(Poll::Pending, |sleep| Pin::new(sleep).poll(context))
        })
        .await;
        self.cancel();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Class;
    use crate::sim::{Faults, World};
    use std::time::Duration;

    #[test]
    fn it_rings_at_the_time_that_was_set_last() {
        let world = World::new(1);
        world.run_task(world.add_machine(Faults::default()), Duration::from_secs(99), |io| async move {
            let (alarm, start) = (Rc::new(Alarm::new(&io)), io.now());
            let (waited, second) = (alarm.clone(), |count| start.plus(Duration::from_secs(count)));
            let waiter = io.spawn(Class::Foreground, async move { waited.rung().await });
            alarm.set(second(2));
            io.sleep_until(second(1)).await;
            alarm.cancel();
            io.sleep_until(second(3)).await;
            alarm.set(second(4));
            alarm.set(second(8));
            alarm.set_no_later(second(6));
            alarm.set_no_later(second(7));
            waiter.await;
            assert_eq!(io.now().since(start).as_secs(), 6);
        });
    }
}
