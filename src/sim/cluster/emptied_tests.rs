//! What a founder on an empty disk answers to another node (M3). The tests play that node, because a real one would soon tell the founder
//! that it has lost its data.

use crate::clients::workload::FIRST_NAMESPACE;
use crate::cluster::{CLUSTER, COMPARED, Run, VNODES, address, key};
use ringkv_base::limits::PEER_FRAME_BYTES_MAX;
use ringkv_cluster::standing::{SharedStanding, Standing, Start};
use ringkv_cluster::topology::FOUNDING_EPOCH;
use ringkv_io::{Class, Io};
use ringkv_peers::dial::{Called, Caller, call};
use ringkv_runtime::errand::Errand;
use ringkv_wire::frame::FrameReader;
use ringkv_wire::peer::{self, AnyMessage, Head, Message, Refusal};
use ringkv_wire::peer_moves::{self, Ballot, MoveMessage, encode_body};
use ringkv_wire::peer_repair::{self, Answer, RepairMessage, Reply, Scope};
use std::sync::Arc;
use std::time::Duration;

/// Founds a cluster of three, and kills all nodes but the second.
fn founded() -> Run {
    let mut run = Run::without_faults(1, None, 3, 1);
    run.boot().unwrap();
    run.look_at_operator();
    run.world.run_for(COMPARED);
    assert!(run.stop_operator().is_founded());
    [0, 2].into_iter().for_each(|node| run.kill(node));
    run
}

fn restart_empty(run: &mut Run) {
    run.lose_disk(1);
    run.start(1);
    assert!(run.await_ready());
    run.world.run_for(COMPARED);
}

/// The standing of the first node in a new folder, whose writes take no time.
fn standing_in_memory(io: &Io) -> Arc<SharedStanding> {
    let (shared, start) = (
        Arc::<SharedStanding>::default(),
        Start { node: 1, name: io.random_u64(), restores: 0, generation: 1, is_empty: true, planted: None },
    );
    *shared.lock() = Standing::begin(None, start);
    let (standing, timer) = (shared.clone(), io.clone());
    drop(io.spawn(Class::Foreground, async move {
        loop {
            let record = standing.lock().next_record(&[]);
            standing.lock().on_stored(record);
            timer.sleep(Duration::from_millis(1)).await;
        }
    }));
    shared
}

/// Sends a request to the second node as the first, at this epoch of the topology.
fn ask<T: 'static>(run: &mut Run, epoch: u64, encode: impl FnOnce(&mut Vec<u8>, Head), read: fn(AnyMessage<'_>) -> T) -> T {
    let (node, mut request) = (address(run.nodes[1].machine), Vec::new());
    encode(&mut request, Head { epoch, deadline_ms: 1_000 });
    let asked = run.converse("another node", move |io| async move {
        let caller =
            Caller { me: 1, boot: 1, key: key(), cluster: CLUSTER, vnodes: VNODES, epoch, version: 0, standing: standing_in_memory(&io) };
        let Called { socket, .. } = call(&io, &caller, node, (2, 0), None).await.unwrap();
        io.send(&socket, request).await.unwrap();
        let (answer, mut reader) = (io.receive_chunk(&socket).await.unwrap().unwrap(), FrameReader::new(PEER_FRAME_BYTES_MAX));
        Ok(read(peer::decode_any(&reader.feed(&answer).next().unwrap().unwrap()).unwrap().1))
    });
    asked.unwrap()
}

/// Asks for a promise about the next table of namespaces.
fn refusal_of_promise(run: &mut Run, epoch: u64) -> Option<Refusal> {
    let promise = peer_moves::Ask { epoch: 0, ballot: Ballot { round: 1, node: 1, nonce: 1 }, question: peer_moves::Question::Promise };
    let encode = |out: &mut Vec<u8>, head| {
        let mut body = Vec::new();
        let kind = encode_body(&mut body, head, &MoveMessage::Decide(promise));
        let errand = Errand::DecideNamespaces { bytes: &[&kind.to_le_bytes()[..], &body].concat() }.encode();
        peer::encode(out, 1, head, &Message::Errand { bytes: &errand });
    };
    ask(run, epoch, encode, |answer| match answer {
        AnyMessage::Plain(Message::Errand { .. }) => None,
        AnyMessage::Plain(Message::Refused { why }) => Some(why),
        other => panic!("a proposer is answered with {other:?}"),
    })
}

#[test]
fn it_takes_no_part_in_decisions_on_namespaces() {
    let mut run = founded();
    let epoch = run.operator.known().epoch();
    assert_eq!(refusal_of_promise(&mut run, epoch), None);
    assert_eq!(refusal_of_promise(&mut run, FOUNDING_EPOCH), Some(Refusal::Behind { epoch }), "the proposer is such a founder");
    restart_empty(&mut run);
    assert_eq!(refusal_of_promise(&mut run, epoch), Some(Refusal::Behind { epoch: FOUNDING_EPOCH }));
}

#[test]
fn it_takes_no_part_in_comparisons() {
    let open = |run: &mut Run| {
        let known = run.operator.known();
        let (scope, question) = (Scope { namespace: FIRST_NAMESPACE, vnode: 0, epoch: known.epoch_of(0) }, peer_repair::Question::Open);
        let message = RepairMessage::Ask(peer_repair::Ask { scope, session: None, exchange: 1, turn: 0, question });
        let read = |answer: AnyMessage<'_>| match answer {
            AnyMessage::Repair(RepairMessage::Answer(Answer { reply, .. })) => reply,
            other => panic!("a comparison is answered with {other:?}"),
        };
        ask(run, known.epoch(), |out, head| peer::encode_repair(out, 1, head, &message), read)
    };
    let mut run = founded();
    assert!(matches!(open(&mut run), Reply::Opened { .. }));
    restart_empty(&mut run);
    assert_eq!(open(&mut run), Reply::Refused);
}
