//! A part of a core's work that can end by itself, such as one life of a replica.
//!
//! Every `Io` belongs to a scope. The scope owns the tasks and operations that were begun through it. It also has its own bounds of the
//! wall clock, its own hook for the end of a turn, and its own `disk_wait`.

use crate::Io;
use ringkv_base::time::{Mono, WallMs};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(1);

pub(crate) type ScopeId = u64;
/// The scope of `Executor::handle`.
pub(crate) const ROOT: ScopeId = 0;

type TurnEnd = Rc<dyn Fn(bool) -> bool>;

pub(crate) struct Scope {
    pub id: ScopeId,
    /// See `Io::bound_wall`.
    pub wall_bounds: Cell<(WallMs, WallMs)>,
    pub turn_end: RefCell<Option<TurnEnd>>,
    /// When each awaited write to the disk began, oldest first.
    pub writing: RefCell<Vec<(Mono, super::OpId)>>,
    pub has_ended: Cell<bool>,
}

impl Scope {
    pub(crate) fn new(id: ScopeId) -> Rc<Scope> {
        Rc::new(Scope {
            id,
            wall_bounds: Cell::new((0, WallMs::MAX)),
            turn_end: RefCell::default(),
            writing: RefCell::default(),
            has_ended: Cell::new(false),
        })
    }

    /// Returns whether the hook wants another turn at once.
    #[inline]
    pub(crate) fn end_turn(&self, has_worked: bool) -> bool {
        let hook = self.turn_end.borrow().clone();
        hook.is_some_and(|hook| hook(has_worked))
    }
}

impl Io {
    /// Runs `main` in a new scope, and then ends the scope: its tasks are dropped, and with them their files and sockets. This returns
    /// after the scope's last operation, so nothing of it can change a file later. Poll it to its end, in a task of the root scope.
    pub async fn scoped<T>(&self, main: impl AsyncFnOnce(Io) -> T) -> T {
        assert_eq!(self.scope.id, ROOT, "scopes do not nest");
        let inner = &self.inner;
        inner.last_scope.update(|id| id + 1);
        let scope = Scope::new(inner.last_scope.get());
        inner.scopes.borrow_mut().push(scope.clone());
        let result = main(Io { inner: inner.clone(), scope: scope.clone() }).await;
        scope.has_ended.set(true);
        inner.scopes.borrow_mut().retain(|other| other.id != scope.id);
        drop(scope.turn_end.take());
        drop(inner.tasks.take_of(scope.id));
        for id in inner.operations_of(scope.id) {
            inner.driver.borrow_mut().cancel(id);
        }
        while !inner.operations_of(scope.id).is_empty() && !inner.is_stopping() {
            self.sleep(LOOK_EVERY).await;
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use crate::driver::op::OpenHow;
    use crate::sim::{Faults, World};
    use crate::{Class, Io, SocketAddr};
    use std::cell::RefCell;
    use std::rc::Rc;
    use std::time::Duration;

    fn run(test: impl AsyncFnOnce(Io, SocketAddr) + 'static) {
        let world = World::new(1);
        let machine = world.add_machine(Faults { sync_us: 50_000, ..Faults::default() });
        world.run_task(machine, Duration::from_secs(3600), move |io| test(io, SocketAddr::new(World::ip(machine), 7)));
    }

    #[test]
    fn a_thousand_scopes_leave_no_task_socket_or_operation() {
        run(async |io, address| {
            let (listener, witness) = (io.listen(address).await.unwrap(), Rc::new(()));
            for life in 0..1_000 {
                let main = async |scope: Io| {
                    let file = scope.open(format!("/{life}").as_ref(), OpenHow::Create).await.unwrap();
                    let held = (scope.connect(address).await.unwrap(), witness.clone());
                    let writer = scope.clone();
                    scope.set_turn_end(Box::new(move |_| Rc::strong_count(&held.1) == 0 && writer.has_ended(&held.0)));
                    let writer = scope.clone();
                    drop(scope.spawn(Class::Foreground, async move { while writer.write(&file, 0, writer.buf(1), true).await.is_ok() {} }));
                    scope.sleep(Duration::from_millis(1)).await;
                    assert!(io.disk_wait().is_zero());
                    scope
                };
                let ended = io.scoped(main).await;
                assert!(io.inner.operations_of(ended.scope.id).is_empty());
                assert!(ended.is_shutting_down() && ended.remove("/0".as_ref()).await.is_err());
                assert_eq!((Rc::strong_count(&witness), io.inner.tasks.count()), (1, 1));
                assert!(io.receive_chunk(&io.accept(&listener).await.unwrap().0).await.unwrap().is_none());
            }
        });
    }

    #[test]
    fn a_task_that_a_hook_wakes_runs_before_the_turn_of_the_core_ends() {
        run(async |io, _| {
            let (order, hooked) = (Rc::new(RefCell::new(String::new())), Rc::new(crate::executor::signal::Signal::new()));
            let main = async |scope: Io| {
                for (io, name, order, hooked) in [(&io, 'c', order.clone(), Rc::default()), (&scope, 's', order.clone(), hooked.clone())] {
                    io.set_turn_end(Box::new(move |_| {
                        order.borrow_mut().push(name);
                        hooked.raise();
                        false
                    }));
                }
                for _ in 0..2 {
                    hooked.wait().await;
                    order.borrow_mut().push('t');
                }
            };
            io.scoped(main).await;
            assert_eq!(*order.borrow(), "stsct");
        });
    }

    #[test]
    fn a_scope_has_its_own_clock_and_ends_its_turn_before_the_core() {
        run(async |io, _| {
            let order = Rc::new(RefCell::new(String::new()));
            let main = async |scope: Io| {
                scope.bound_wall(0, 0);
                assert!(scope.wall_ms() == 0 && io.wall_ms() > 0);
                for (io, name, order) in [(&io, 'c', order.clone()), (&scope, 's', order.clone())] {
                    io.set_turn_end(Box::new(move |_| {
                        order.borrow_mut().push(name);
                        false
                    }));
                }
                scope.sleep(Duration::from_millis(1)).await;
            };
            io.scoped(main).await;
            assert!(order.borrow().starts_with("sc"));
        });
    }
}
