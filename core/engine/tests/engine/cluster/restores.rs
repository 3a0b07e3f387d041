//! A restore happens once, ends sessions as any other cause does, and is followed by a resynchronization of the catalog.

use lictor_core::api::snapshot::{Request, Step, conditional_id};
use lictor_core::api::{Error, ReadOptions, Reply, Response, agent, kv, session};
use lictor_core::config::DownPolicy;
use lictor_core::id::Index;
use uuid::Uuid;

use super::guarded::{CLIENT, ROOT, guarded};
use crate::world::{DONE, SECOND, World, put};

fn save(world: &mut World) -> Vec<Step> {
    let Ok(Response::Snapshot(image)) = world.ask_as(1, ROOT, Request::Save { read: ReadOptions::default() }) else {
        panic!("no snapshot")
    };
    let mut steps: Vec<Step> =
        (0..).zip(image.value.pieces()).map(|(number, bytes)| Step::Piece { number, bytes }).collect();
    steps.push(Step::Finish { pieces: steps.len() as u32 });
    steps
}

/// Returns the generation as the HTTP API and the command read it.
fn generation(world: &mut World) -> Index {
    let request = session::Request::Info { id: Uuid::nil().to_string(), read: ReadOptions::default() };
    let Ok(Response::Sessions(read)) = world.ask(CLIENT, request) else { panic!("no index") };
    read.meta.index
}

fn restore(world: &mut World, id: Uuid, steps: &[Step]) -> Reply {
    steps
        .iter()
        .try_fold(Response::Done(true), |_, step| world.ask_as(1, ROOT, Request::Restore { id, step: step.clone() }))
}

fn restore_now(world: &mut World, steps: &[Step]) -> Uuid {
    let id = conditional_id(generation(world), 1);
    assert_eq!(world.ask_as(1, ROOT, put("ordinary", "write")), DONE);
    assert_eq!(restore(world, id, steps), DONE);
    id
}

#[test]
fn restore_that_another_has_overtaken_has_no_effect() {
    let mut world = guarded(1, DownPolicy::ExtendCache);
    let steps = save(&mut world);
    let abandoned = conditional_id(generation(&mut world), 2);
    let [first, _, last] = [(); 3].map(|()| restore_now(&mut world, &steps));
    assert_eq!(world.ask_as(1, ROOT, put("after", "1")), DONE);
    for late in [abandoned, first] {
        assert!(matches!(restore(&mut world, late, &steps), Err(Error::Invalid(_))));
    }
    assert_eq!(restore(&mut world, last, &steps), DONE);
    world.run(SECOND);
    assert_eq!(world.agent(1).store().kv_len(), 1);
}

#[test]
fn locks_that_a_restore_removes_get_their_lock_delay() {
    let mut world = guarded(2, DownPolicy::ExtendCache);
    let steps = save(&mut world);
    let lock = |world: &mut World| {
        let new = session::NewSession { lock_delay: SECOND * 15, checks: Some(Vec::new()), ..Default::default() };
        let Ok(Response::SessionCreated(id)) = world.ask_as(1, ROOT, session::Request::Create(new)) else {
            panic!("no session")
        };
        let mode = kv::PutMode::Acquire(id.to_string());
        world.ask_as(1, ROOT, kv::Request::Put { key: "job".into(), value: "".into(), flags: 0, mode })
    };
    assert_eq!(lock(&mut world), DONE);
    // The second restore does not lift the delay that the first has started.
    for _ in 0..2 {
        restore_now(&mut world, &steps);
        world.run(SECOND * 10);
        assert_eq!(lock(&mut world), Ok(Response::Done(false)));
    }
    world.run(SECOND * 6);
    assert_eq!(lock(&mut world), DONE);
}

#[test]
fn agents_resynchronize_within_five_seconds() {
    let mut world = guarded(3, DownPolicy::ExtendCache);
    let steps = save(&mut world);
    let web = agent::ServiceDefinition { name: "web".to_owned(), ..Default::default() };
    world.ask_as(CLIENT, ROOT, agent::Request::RegisterService(Box::new(web))).unwrap();
    let has_web = |world: &World| world.agent(1).store().service("n9", "web").is_some();
    for _ in 0..3 {
        assert!(world.run_until(SECOND * 5, has_web));
        restore_now(&mut world, &steps);
        assert!(world.run_until(SECOND, |world| !has_web(world)));
    }
}
