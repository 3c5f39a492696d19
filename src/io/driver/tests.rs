//! The contract on the drivers of the real world, and their traps: short sends, a buffer ring that runs dry, full queues, wakes.

use crate::driver::contract::{PATIENCE, SCENARIOS, Scenario, pair, receive_up_to};
use crate::driver::epoll::{EpollConfig, EpollDriver};
use crate::driver::uring::{UringConfig, UringDriver, slabs_fit};
use crate::driver::{Backend, Driver};
use crate::executor::Executor;
use crate::executor::wakers::Wakers;
use crate::sim::{Faults, World};
use crate::{Class, Io, OnSent};
use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

#[allow(dead_code, reason = "the tests of the program use the rest")]
#[path = "../../../tests/program/common/seccomp.rs"]
mod seccomp;

/// A folder of its own, removed at the end.
struct Folder(PathBuf);

impl Folder {
    fn new() -> Folder {
        let path = std::env::temp_dir().join(format!("ringkv-io-{}-{:x}", std::process::id(), crate::host::random_u64()));
        std::fs::create_dir(&path).unwrap();
        Folder(path)
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

fn small() -> UringConfig {
    UringConfig {
        submissions: 64,
        completions: 256,
        descriptors: 2048,
        receive_buffers: 64,
        receive_buffer_bytes: 16384,
        ..UringConfig::default()
    }
}

const BACKENDS: [Backend; 2] = [Backend::Uring, Backend::Epoll];

/// A driver with these sizes, as far as it has them.
fn driver(backend: Backend, config: UringConfig, core: usize, wakers: &Wakers) -> Driver {
    match backend {
        Backend::Uring | Backend::SmallUring => Driver::Uring(Box::new(UringDriver::new(config, core, wakers).expect("a ring"))),
        Backend::Epoll => {
            let UringConfig { descriptors, receive_buffers, receive_buffer_bytes, send_buffer_bytes, .. } = config;
            let config = EpollConfig { descriptors, receive_buffers, receive_buffer_bytes, send_buffer_bytes, ..EpollConfig::default() };
            Driver::Epoll(Box::new(EpollDriver::new(config, core, wakers).expect("an epoll set")))
        }
    }
}

fn executor(backend: Backend, core: usize, wakers: &Wakers) -> Executor {
    Executor::new(driver(backend, small(), core, wakers), core, wakers.clone())
}

fn run_on(backend: Backend, name: &str, config: UringConfig, scenario: Scenario) {
    let folder = Folder::new();
    let wakers = Wakers::new(1);
    let mut executor = Executor::new(driver(backend, config, 0, &wakers), 0, wakers);
    let io = executor.handle();
    let path = folder.0.clone();
    let (watch, name) = (io.clone(), format!("{name}, {}", backend.name()));
    drop(io.spawn(Class::Foreground, async move {
        watch.sleep(PATIENCE).await;
        assert!(watch.is_shutting_down(), "{name}: takes too long");
    }));
    executor.run(scenario(io.clone(), path));
    assert!(executor.is_finished());
    let open = match &*io.inner.driver.borrow() {
        Driver::Uring(driver) => driver.open_descriptors(),
        Driver::Epoll(driver) => driver.open_descriptors(),
        Driver::Sim(_) => panic!("another driver"),
    };
    assert_eq!(open, 0, "descriptors leak");
}

/// Runs a scenario on each driver.
fn run(name: &str, config: UringConfig, scenario: Scenario) {
    BACKENDS.into_iter().for_each(|backend| run_on(backend, name, config.clone(), scenario));
}

#[test]
fn io_uring_keeps_the_contract() {
    for (name, scenario) in SCENARIOS {
        run_on(Backend::Uring, name, small(), *scenario);
    }
}

#[test]
fn only_a_simulated_world_has_a_planted_bug() {
    #[derive(Clone, Copy, Debug, PartialEq)]
    struct Bug;
    let (world, wakers) = (World::new(1), Wakers::new(1));
    let simulated = world.spawn_core(world.add_machine(Faults::default()), 0, &wakers);
    assert_eq!(simulated.planted::<Bug>(), None);
    world.plant(Some(Bug));
    assert_eq!(simulated.planted(), Some(Bug));
    assert_eq!(simulated.planted::<u8>(), None, "another component does not see it");
    for backend in BACKENDS {
        let real = executor(backend, 0, &Wakers::new(1));
        assert_eq!(real.handle().planted::<Bug>(), None, "{}", backend.name());
    }
}

#[test]
fn epoll_keeps_the_contract() {
    for (name, scenario) in SCENARIOS {
        run_on(Backend::Epoll, name, small(), *scenario);
    }
}

#[test]
fn the_contract_holds_without_deferred_task_run_direct_descriptors_and_fixed_buffers() {
    for (name, scenario) in SCENARIOS {
        run_on(Backend::Uring, name, UringConfig { deferred: false, direct: false, fixed_buffers: false, ..small() }, *scenario);
    }
}

/// A sandbox that knows neither nanoseconds for epoll nor durable writes.
#[test]
fn the_contract_holds_on_epoll_without_its_younger_calls() {
    let sandbox = crate::host::spawn_thread("sandbox", || {
        seccomp::forbid(libc::SYS_epoll_pwait2, libc::ENOSYS);
        seccomp::forbid(libc::SYS_pwritev2, libc::ENOSYS);
        for (name, scenario) in SCENARIOS {
            run_on(Backend::Epoll, name, small(), *scenario);
        }
    });
    sandbox.unwrap().join().expect("the contract holds there");
}

#[test]
fn the_contract_holds_with_tiny_queues_and_few_buffers() {
    let tiny = UringConfig { submissions: 4, completions: 8, receive_buffers: 2, receive_buffer_bytes: 512, ..small() };
    for (name, scenario) in SCENARIOS {
        if *name != "a reader that stops holds the sender up and loses nothing" {
            run(name, tiny.clone(), *scenario);
        }
    }
}

#[test]
fn short_sends_go_on() {
    run("short sends", UringConfig { send_buffer_bytes: Some(4096), ..small() }, |io, _| {
        Box::pin(async move {
            let (near, far) = pair(&io).await;
            let sent: Vec<u8> = (0..4_000_000u32).map(|number| (number % 251) as u8).collect();
            let (sender, bytes) = (io.clone(), sent.clone());
            let sending = io.spawn(Class::Foreground, async move { sender.send(&near, bytes).await.map(|_| near) });
            assert!(receive_up_to(&io, &far, sent.len()).await == sent);
            sending.await.unwrap();
        })
    });
}

#[test]
fn sends_that_nobody_awaits_go_on_when_their_socket_is_full() {
    struct Count(Cell<usize>);
    impl OnSent for Count {
        fn sent(self: Rc<Count>, outcome: std::io::Result<Vec<u8>>) {
            outcome.unwrap();
            self.0.update(|count| count + 1);
        }

        fn is_awaited(&self) -> bool {
            false
        }
    }
    run("unawaited sends", UringConfig { send_buffer_bytes: Some(4096), ..small() }, |io, _| {
        Box::pin(async move {
            let ((near, far), count) = (pair(&io).await, Rc::new(Count(Cell::new(0))));
            let sent: Vec<u8> = (0..1_000_000u32).map(|number| (number % 251) as u8).collect();
            for piece in sent.chunks(10_000) {
                io.send_to(&near, piece.to_vec(), count.clone());
                // The core sleeps with the send in its queue.
                io.sleep(Duration::from_millis(1)).await;
            }
            assert!(receive_up_to(&io, &far, sent.len()).await == sent);
            io.send(&near, vec![0]).await.unwrap();
            assert_eq!(count.0.get(), 100);
        })
    });
}

#[test]
fn receives_that_found_no_buffer_go_on_when_there_is_one() {
    run("no buffers", UringConfig { receive_buffers: 4, receive_buffer_bytes: 256, ..small() }, |io, _| {
        Box::pin(async move {
            let mut pairs = Vec::new();
            for _ in 0..20 {
                pairs.push(pair(&io).await);
            }
            for (number, (near, _)) in pairs.iter().enumerate() {
                io.send(near, vec![number as u8; 3000]).await.unwrap();
            }
            // Chunks that are held keep their buffers; copies are made when few are left.
            let mut held = Vec::new();
            for (_, far) in &pairs {
                held.push(io.receive(far).await.unwrap());
            }
            for (number, (_, far)) in pairs.iter().enumerate() {
                let got: usize = held[number].iter().map(|chunk| chunk.len()).sum();
                assert!(held[number].iter().all(|chunk| chunk.iter().all(|byte| *byte == number as u8)));
                assert_eq!(receive_up_to(&io, far, 3000 - got).await, vec![number as u8; 3000 - got]);
            }
        })
    });
}

#[test]
fn a_full_completion_queue_loses_nothing() {
    run("full queue", UringConfig { submissions: 8, completions: 16, ..small() }, |io, dir| {
        Box::pin(async move {
            let file = io.open(&dir.join("file"), crate::driver::op::OpenHow::Create).await.unwrap();
            let tasks: Vec<_> = (0..500u64)
                .map(|number| {
                    let (io, file) = (io.clone(), file.clone());
                    io.clone().spawn(Class::Foreground, async move {
                        let mut buf = io.buf(4096);
                        buf.fill(number as u8);
                        io.write(&file, number * 4096, buf, false).await.unwrap();
                        let buf = io.read(&file, number * 4096, 4096).await.unwrap();
                        assert!(buf.iter().all(|byte| *byte == number as u8));
                    })
                })
                .collect();
            for task in tasks {
                task.await;
            }
        })
    });
}

#[test]
fn a_large_file_dies_in_steps_unless_another_name_holds_it() {
    run("large file", small(), |io, dir| {
        Box::pin(async move {
            let (a, b) = (dir.join("a"), dir.join("b"));
            let file = io.open(&a, crate::driver::op::OpenHow::Create).await.unwrap();
            io.resize(&file, 300 << 20).await.unwrap();
            io.link(&a, &b).await.unwrap();
            io.remove(&a).await.unwrap();
            assert_eq!(io.size(&file).await.unwrap(), 300 << 20, "the other name still holds it");
            io.remove(&b).await.unwrap();
            assert!(io.size(&file).await.unwrap() <= 64 << 20, "it was truncated first");
            let small = io.open(&a, crate::driver::op::OpenHow::Create).await.unwrap();
            io.resize(&small, 3 << 20).await.unwrap();
            io.remove_in_steps(&a, 1 << 20).await.unwrap();
            assert_eq!(io.size(&small).await.unwrap(), 0);
            assert!(io.list(&dir).await.unwrap().is_empty());
        })
    });
}

/// A core that answers each number in its cell by adding it up, until `rounds` were taken.
fn adder(backend: Backend, core: usize, wakers: Wakers, cells: Arc<[AtomicU64; 2]>, rounds: u64) -> impl FnOnce() + Send {
    move || {
        let mut executor = executor(backend, core, &wakers);
        executor.set_spin(Duration::ZERO);
        let io: Io = executor.handle();
        let inbox = cells.clone();
        let seen = std::rc::Rc::new(std::cell::Cell::new(0));
        let last = seen.clone();
        io.set_inbox(Box::new(move || inbox[core].load(Ordering::Relaxed) > last.get()));
        executor.run(async move {
            if core == 0 {
                cells[1].store(1, Ordering::Relaxed);
                io.wake(1);
            }
            while seen.get() < rounds {
                io.within(PATIENCE, io.inbox()).await.expect("no wake is lost");
                seen.set(cells[core].load(Ordering::Relaxed));
                cells[1 - core].store(seen.get() + 1, Ordering::Relaxed);
                io.wake(1 - core);
            }
        });
    }
}

#[test]
fn two_cores_that_park_after_each_message_never_lose_a_wake() {
    for backends in [[Backend::Uring, Backend::Uring], [Backend::Epoll, Backend::Epoll], [Backend::Uring, Backend::Epoll]] {
        let wakers = Wakers::new(2);
        let cells = Arc::new([AtomicU64::new(0), AtomicU64::new(0)]);
        let start = |core: usize| crate::host::spawn_thread("adder", adder(backends[core], core, wakers.clone(), cells.clone(), 20_000));
        let threads = [start(0).unwrap(), start(1).unwrap()];
        threads.into_iter().for_each(|thread| thread.join().unwrap());
    }
}

#[test]
fn a_thread_without_a_ring_wakes_a_parked_core() {
    BACKENDS.into_iter().for_each(wake_from_outside);
}

fn wake_from_outside(backend: Backend) {
    let wakers = Wakers::new(1);
    let cell = Arc::new(AtomicU64::new(0));
    let (core_wakers, core_cell) = (wakers.clone(), cell.clone());
    let thread = crate::host::spawn_thread("core", move || {
        let mut executor = executor(backend, 0, &core_wakers);
        let io = executor.handle();
        let inbox = core_cell.clone();
        io.set_inbox(Box::new(move || inbox.load(Ordering::Relaxed) > 0));
        executor.run(async move {
            for _ in 0..200 {
                io.within(PATIENCE, io.inbox()).await.expect("no wake is lost");
                core_cell.store(0, Ordering::Relaxed);
            }
        });
    });
    let thread = thread.unwrap();
    while !thread.is_finished() {
        if cell.load(Ordering::Relaxed) == 0 {
            cell.store(1, Ordering::Relaxed);
            wakers.wake_from_outside(0);
        }
        std::thread::sleep(Duration::from_micros(200));
    }
    thread.join().unwrap();
}

/// File threads ring a core that parks at once after each call: a lost outcome would cost the whole limit.
#[test]
fn a_core_that_parks_after_each_call_never_loses_an_outcome() {
    let folder = Folder::new();
    let wakers = Wakers::new(1);
    let mut executor = executor(Backend::Epoll, 0, &wakers);
    executor.set_spin(Duration::ZERO);
    let (io, path) = (executor.handle(), folder.0.join("file"));
    executor.run(async move {
        let file = io.open(&path, crate::driver::op::OpenHow::Create).await.unwrap();
        for _ in 0..20_000 {
            let read = io.within(PATIENCE, io.read(&file, 0, 4096)).await.expect("no outcome is lost");
            assert!(read.unwrap().is_empty());
        }
    });
}

#[test]
fn a_driver_that_is_dropped_in_flight_ends_what_it_began() {
    // A driver that gives up waits for 5 s each time; a disk that flushes slowly does so now and then.
    for backend in BACKENDS {
        assert!((0..5).any(|_| drop_in_flight(backend) < Duration::from_secs(2)), "{}: draining takes no time", backend.name());
    }
}

/// How long the drop took.
fn drop_in_flight(backend: Backend) -> Duration {
    let wakers = Wakers::new(1);
    let folder = Folder::new();
    let mut executor = executor(backend, 0, &wakers);
    let io = executor.handle();
    let (task_io, path) = (io.clone(), folder.0.join("file"));
    drop(io.spawn(Class::Foreground, async move {
        let (near, _far) = pair(&task_io).await;
        let file = task_io.open(&path, crate::driver::op::OpenHow::Create).await.unwrap();
        let write = task_io.write(&file, 0, task_io.buf(1 << 20), true);
        let receive = task_io.receive(&near);
        let _ = task_io.within(PATIENCE, async { (write.await.unwrap(), receive.await.unwrap()) }).await;
    }));
    drop(io);
    for _ in 0..50 {
        executor.turn();
    }
    let start = crate::host::mono();
    drop(executor);
    crate::host::mono().since(start)
}

#[test]
fn a_recording_gives_every_prefix_with_unsynced_writes_dropped() {
    BACKENDS.into_iter().for_each(every_prefix);
}

fn every_prefix(backend: Backend) {
    let folder = Folder::new();
    let source = folder.0.join("source");
    std::fs::create_dir(&source).unwrap();
    let recording = crate::disk::recording::Recording::new(&source);
    let wakers = Wakers::new(1);
    let mut driver = driver(backend, small(), 0, &wakers);
    driver.record(recording.clone());
    let mut executor = Executor::new(driver, 0, wakers);
    let io = executor.handle();
    let dir = source.clone();
    executor.run(async move {
        let file = io.open(&dir.join("new"), crate::driver::op::OpenHow::Create).await.unwrap();
        let block = |byte: u8| {
            let mut buf = io.buf(4096);
            buf.fill(byte);
            buf
        };
        io.sync_dir(&dir).await.unwrap();
        io.write(&file, 0, block(1), true).await.unwrap();
        io.write(&file, 4096, block(2), false).await.unwrap();
        io.sync(&file).await.unwrap();
        io.write(&file, 4096, block(3), false).await.unwrap();
        io.rename(&dir.join("new"), &dir.join("final")).await.unwrap();
    });
    assert_eq!(recording.count(), 7);
    let state = |n: usize, keep: bool| {
        let target = folder.0.join(format!("at-{n}-{keep}"));
        recording.apply_prefix(n, &target, &mut |_| keep).unwrap();
        let (new, last) = (std::fs::read(target.join("new")), std::fs::read(target.join("final")));
        let name = if new.is_ok() {
            "new"
        } else if last.is_ok() {
            "final"
        } else {
            ""
        };
        (name, new.or(last).unwrap_or_default().chunks(4096).map(|block| block[0]).collect::<Vec<u8>>())
    };
    assert_eq!(state(1, false), ("", vec![]));
    assert_eq!(state(1, true), ("new", vec![]));
    assert_eq!(state(3, false), ("new", vec![1]));
    assert_eq!(state(4, false), ("new", vec![1]));
    assert_eq!(state(4, true), ("new", vec![1, 2]));
    assert_eq!(state(5, false), ("new", vec![1, 2]));
    assert_eq!(state(7, false), ("new", vec![1, 2]));
    assert_eq!(state(7, true), ("final", vec![1, 3]));
}

#[test]
fn a_close_with_unread_bytes_is_a_reset_for_the_peer() {
    run("reset", small(), |io, _| {
        Box::pin(async move {
            let (near, far) = pair(&io).await;
            io.send(&near, vec![1; 100]).await.unwrap();
            io.sleep(Duration::from_millis(20)).await;
            drop(far);
            let error = io.within(PATIENCE, io.receive(&near)).await.unwrap().unwrap_err();
            assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
            let again = io.receive(&near).await.unwrap_err();
            assert_eq!(again.kind(), std::io::ErrorKind::ConnectionReset, "an error stays");
        })
    });
}

#[test]
fn a_file_waits_for_a_free_descriptor() {
    run("waiting file", UringConfig { descriptors: 8, ..small() }, |io, folder| {
        Box::pin(async move {
            let mut listeners = Vec::new();
            while let Ok(listener) = io.listen("127.0.0.1:0".parse().unwrap()).await {
                listeners.push(listener);
            }
            let closer = io.clone();
            let closing = io.spawn(Class::Foreground, async move {
                closer.sleep(Duration::from_millis(20)).await;
                drop(listeners);
            });
            io.open(&folder.join("file"), crate::OpenHow::Create).await.unwrap();
            closing.await;
        })
    });
}

#[test]
fn a_full_table_of_descriptors_refuses_and_recovers() {
    run("full table", UringConfig { descriptors: 8, ..small() }, |io, _| {
        Box::pin(async move {
            let mut pairs = Vec::new();
            for _ in 0..3 {
                pairs.push(pair(&io).await);
            }
            let listener = io.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
            let connected = io.connect(listener.address()).await.unwrap();
            let full = |error: std::io::Error| assert_eq!(error.raw_os_error(), Some(libc::EMFILE));
            full(io.accept(&listener).await.unwrap_err());
            full(io.listen("127.0.0.1:0".parse().unwrap()).await.unwrap_err());
            assert!(io.receive(&connected).await.is_ok_and(|chunks| chunks.is_empty()), "the peer sees the end");
            drop((pairs.pop(), connected));
            // Closing takes a moment.
            let _connected = loop {
                match io.connect(listener.address()).await {
                    Ok(connected) => break connected,
                    Err(error) => full(error),
                }
                io.sleep(Duration::from_millis(1)).await;
            };
            let _accepted = io.accept(&listener).await.unwrap();
            drop(listener);
            while let Err(error) = io.listen("127.0.0.1:0".parse().unwrap()).await {
                full(error);
                io.sleep(Duration::from_millis(1)).await;
            }
        })
    });
}

#[test]
fn connections_that_nobody_took_are_closed() {
    run("untaken", small(), |io, _| {
        Box::pin(async move {
            let listener = io.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
            let first = io.connect(listener.address()).await.unwrap();
            drop(io.accept(&listener).await.unwrap());
            let others = [io.connect(listener.address()).await.unwrap(), io.connect(listener.address()).await.unwrap()];
            io.sleep(Duration::from_millis(20)).await;
            drop(listener);
            for socket in others.iter().chain([&first]) {
                let end = io.within(PATIENCE, io.receive(socket)).await.expect("it ends");
                assert!(end.is_err() || end.is_ok_and(|chunks| chunks.is_empty()));
            }
        })
    });
}

#[test]
fn a_host_without_io_uring_is_named_and_gets_epoll_unless_io_uring_is_forced() {
    for (errno, word) in [(libc::EPERM, "seccomp"), (libc::ENOSYS, "no io_uring")] {
        let choices = crate::host::spawn_thread("forbidden", move || {
            seccomp::forbid(libc::SYS_io_uring_setup, errno);
            [None, Some(Backend::Uring), Some(Backend::Epoll)].map(|wanted| Backend::choose(wanted, 2).map_err(|error| error.to_string()))
        });
        let [free, uring, epoll] = choices.unwrap().join().unwrap();
        let (backend, why) = free.expect("there is epoll");
        assert!(backend == Backend::Epoll && why.as_ref().is_some_and(|why| why.contains(word)), "{why:?}");
        assert!(uring.as_ref().is_err_and(|why| why.contains(word)), "{uring:?}");
        assert_eq!(epoll, Ok((Backend::Epoll, None)), "what was asked for needs no word");
    }
    assert_eq!(Backend::choose(None, 2).unwrap(), (Backend::Uring, None), "where there is one");
}

#[test]
fn the_disk_buffers_are_registered_where_there_is_room() {
    use ringkv_base::limits::POOL_SLAB_BYTES;
    assert!(slabs_fit(2, 4 * POOL_SLAB_BYTES as u64) && slabs_fit(256, u64::MAX));
    assert!(!slabs_fit(2, 4 * POOL_SLAB_BYTES as u64 - 1) && !slabs_fit(1, 0));
    let driver = UringDriver::new(small(), 0, &Wakers::new(1)).unwrap();
    assert_eq!(driver.fixed_buffers, !driver.degraded().iter().any(|line| line.contains("disk buffers")));
    let driver = UringDriver::new(UringConfig { fixed_buffers: false, ..small() }, 0, &Wakers::new(1)).unwrap();
    assert!(!driver.fixed_buffers && !driver.degraded().iter().any(|line| line.contains("disk buffers")));
}

#[test]
fn what_a_host_lacks_is_said() {
    let driver = UringDriver::new(small(), 0, &Wakers::new(1)).unwrap();
    assert!(driver.degraded().len() <= 4, "a line for each thing that is missing");
    for error in [libc::ENOSYS, libc::EPERM, libc::ENOMEM, libc::EIO] {
        let text = crate::driver::uring::UringError::from(std::io::Error::from_raw_os_error(error)).to_string();
        assert!(text.len() > 20, "{text}");
    }
}

#[test]
fn a_connection_goes_to_another_core_with_what_it_had_received() {
    BACKENDS.into_iter().for_each(to_another_core);
}

fn to_another_core(backend: Backend) {
    let wakers = Wakers::new(2);
    let (parcels, arriving) = crate::executor::spsc::channel::<(crate::Parcel, Vec<u8>)>(4);
    let other_wakers = wakers.clone();
    let other = crate::host::spawn_thread("other", move || {
        let mut executor = executor(backend, 1, &other_wakers);
        let io = executor.handle();
        let arriving = std::rc::Rc::new(arriving);
        let inbox = arriving.clone();
        io.set_inbox(Box::new(move || !inbox.is_empty()));
        executor.run(async move {
            for _ in 0..10 {
                io.within(PATIENCE, io.inbox()).await.expect("a parcel");
                let (parcel, mut bytes) = arriving.pop().expect("the inbox said so");
                let socket = io.attach(parcel).await.unwrap();
                bytes.extend(receive_up_to(&io, &socket, 10 - bytes.len()).await);
                io.send(&socket, bytes).await.unwrap();
                assert!(io.receive(&socket).await.unwrap().is_empty());
            }
        });
    });
    let mut executor = executor(backend, 0, &wakers);
    let io = executor.handle();
    executor.run(async move {
        for round in 0..10 {
            let (near, far) = pair(&io).await;
            io.send(&near, vec![round; 5]).await.unwrap();
            drop(receive_up_to(&io, &far, 1).await);
            io.send(&near, vec![round + 1; 5]).await.unwrap();
            let parcel = io.detach(far).await.unwrap();
            parcels.push(parcel).unwrap();
            io.wake(1);
            io.send(&near, vec![round + 2; 5]).await.unwrap();
            let back = io.within(PATIENCE, receive_up_to(&io, &near, 10)).await.expect("an answer from there");
            assert_eq!(back, [vec![round + 1; 5], vec![round + 2; 5]].concat());
        }
    });
    other.unwrap().join().unwrap();
}
