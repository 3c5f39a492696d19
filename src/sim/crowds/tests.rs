//! Tests of what a run with crowds relies on: the heap ledger, and backpressure in the simulated network.

use ringkv_io::SocketAddr;
use ringkv_io::driver::op::OpenHow;
use ringkv_io::executor::wakers::Wakers;
use ringkv_io::memory::allocator::BySize;
use ringkv_io::memory::ledger::{HeapLedger, HeapUse};
use ringkv_io::sim::{Faults, World};
use std::cell::Cell;
use std::hint::black_box;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

#[global_allocator]
static ALLOCATOR: BySize = BySize;

const MIB: usize = 1 << 20;
const PIECE_BYTES: usize = 16 * 1024;
const SECOND: Duration = Duration::from_secs(1);

#[test]
fn the_ledger_counts_what_a_machine_allocates_and_not_its_disk() {
    let (world, heap) = (World::new(1), HeapLedger::open());
    let [one, other] = [(); 2].map(|()| world.add_machine(Faults::default()));
    let kept = world.run_task(one, SECOND, |_| async {
        let mut kept = black_box(vec![1u8; MIB]);
        kept.reserve_exact(2 * MIB);
        drop(black_box(vec![0u8; 2 * MIB]));
        kept
    });
    let in_mib = |HeapUse { bytes, peak_bytes }| (bytes / MIB, peak_bytes / MIB);
    assert_eq!(in_mib(heap.of(one.0)), (3, 5));
    world.run_task(other, SECOND, |io| async move {
        drop(kept);
        let file = io.open(Path::new("/file"), OpenHow::Create).await.unwrap();
        for offset in (0..2 * MIB as u64).step_by(PIECE_BYTES) {
            let mut piece = io.buf(PIECE_BYTES);
            piece.fill(1);
            io.write(&file, offset, piece, true).await.unwrap();
        }
    });
    assert_eq!([one, other].map(|machine| in_mib(heap.of(machine.0))), [(0, 5), (0, 0)]);
}

#[test]
fn a_reader_that_stops_holds_up_its_sender() {
    let (world, heap) = (World::new(1), HeapLedger::open());
    let [sender, reader] = [(); 2].map(|()| world.add_machine(Faults::default()));
    let (address, sent) = (SocketAddr::new(World::ip(reader), 1), Rc::new(Cell::new(0)));
    let counted = sent.clone();
    let _reading = world.start(reader, 0, &Wakers::new(1), |io| async move {
        let (socket, _) = io.accept(&io.listen(address).await.unwrap()).await.unwrap();
        io.receive_chunk(&socket).await.unwrap();
        io.sleep(3 * SECOND).await;
        while io.receive_chunk(&socket).await.unwrap().is_some() {}
    });
    let _sending = world.start(sender, 0, &Wakers::new(1), |io| async move {
        io.sleep(SECOND).await;
        let socket = io.connect(address).await.unwrap();
        while counted.get() < 4 * MIB {
            io.send(&socket, vec![1; PIECE_BYTES]).await.unwrap();
            counted.update(|bytes| bytes + PIECE_BYTES);
        }
    });
    world.run_for(3 * SECOND);
    assert!((1..MIB).contains(&sent.get()), "{sent:?}");
    assert!(heap.of(sender.0).peak_bytes < 4 * PIECE_BYTES, "bytes in the network belong to no machine");
    world.run_for(3 * SECOND);
    assert_eq!(sent.get(), 4 * MIB);
    world.end();
}
