//! Rule T12 for clients. Each namespace has a key that says whose it is. A handle may fail, but never sees or changes another's.

use super::program::command;
use super::{Application, Checked, POLICIES, Stage, create};
use crate::cluster::address;
use crate::conflicts::until_true;
use ringkv_client::router::Options;
use ringkv_client::{Answer, Command};
use ringkv_io::SocketAddr;
use std::time::Duration;

/// How the handles of an application must fare.
#[derive(Clone, Copy, PartialEq)]
enum Service {
    Served,
    MayFail,
}

/// Reads each handle's mark, and writes it again.
fn visit(stage: &mut Stage, application: &Application, owner: &'static str, service: Service) -> Checked {
    let Application { client, handles } = application.clone();
    stage.step(&format!("the handles of the {owner} look at their marks"), async move |io| {
        for (name, mut handle) in POLICIES.into_iter().zip(handles) {
            let (mark, mut foreign) = (format!("{owner}/{name}"), None);
            handle.deadline = Some(Duration::from_secs(1));
            until_true(&io, async || {
                let read = client.ask(handle, command("GET mark", false)).await.and_then(Answer::to::<Option<String>>);
                foreign = foreign.take().or(read.clone().ok().flatten().filter(|found| *found != mark));
                let written = client.ask(handle, command(&format!("PUT mark {mark}"), false)).await;
                read.and(written).err().filter(|_| service == Service::Served).map_or(Ok(()), |why| Err(format!("{name}: {why}")))
            })
            .await?;
            foreign.map_or(Ok(()), |found| Err(format!("the handle of {mark} has read the mark {found}")))?;
        }
        Ok(())
    })
}

pub(super) fn turn_up(stage: &mut Stage, (alone, lone): (&Application, SocketAddr), clustered: &Application) -> Checked {
    let visit_both =
        |stage: &mut Stage, service| visit(stage, alone, "node", service).and_then(|()| visit(stage, clustered, "cluster", service));
    visit_both(stage, Service::Served)?;
    match stage.prng.below(3) {
        0 => {
            stage.run.happened("addresses taken over");
            alone.client.redirect([(lone, stage.seed())]);
            clustered.client.redirect(stage.run.nodes.iter().map(|node| (address(node.machine), lone)));
            visit_both(stage, Service::MayFail)?;
            [alone, clustered].iter().for_each(|application| application.client.redirect([]));
        }
        1 => [alone, clustered].into_iter().try_for_each(|application| make_again(stage, application))?,
        _ => return found_again(stage, clustered),
    }
    visit_both(stage, Service::Served)
}

/// It may get another policy.
fn make_again(stage: &mut Stage, application: &Application) -> Checked {
    stage.run.happened("namespace made again");
    let (client, [name, policy]) = (application.client.clone(), [(); 2].map(|()| POLICIES[stage.prng.below(3) as usize]));
    stage.step(&format!("{name} is made again as {policy}"), async move |io| {
        let removed = client.ask(Options::default(), Command::Catalog { words: vec![b"remove", name.as_bytes()].into() }).await;
        removed.map_err(|why| why.to_string())?;
        create(&io, &client, name, policy).await
    })
}

/// The new cluster has the addresses and the id of the old one.
fn found_again(stage: &mut Stage, old: &Application) -> Checked {
    stage.run.happened("cluster founded again");
    let world = stage.run.world.clone();
    for node in &mut stage.run.nodes {
        world.crash(node.machine);
        world.set_disk(node.machine, world.copy_disk(stage.clients));
        node.life = None;
    }
    world.run_for(Duration::from_secs(1));
    (0..stage.run.nodes.len()).for_each(|node| stage.run.start(node));
    // Then the old client has its connections before the numbers are given.
    if stage.prng.one_in(2) {
        visit(stage, old, "cluster", Service::MayFail)?;
    }
    let new = stage.furnish(stage.seed())?;
    [&new, old, &new].into_iter().try_for_each(|application| visit(stage, application, "cluster", Service::Served))
}
