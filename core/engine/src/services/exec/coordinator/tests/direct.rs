//! Tests of how the coordinator collects output from the direct stream.

use super::*;

/// Returns a world with one node that sends some chunks through the store and others over the direct stream.
fn collecting() -> World {
    let mut world = World::new("yes", Options::default());
    world.members = vec!["a"];
    world.counted = 1;
    world.collects = true;
    world.node(
        "a",
        &[
            (10, Action::Acknowledge),
            (20, Action::Write(0, "0")),
            (30, Action::Send(2, "2")),
            (40, Action::Write(1, "1")),
            (50, Action::Send(3, "")),
            (60, Action::Send(4, "4")),
            (70, Action::Write(4, "4")),
            (80, Action::Write(5, "5")),
            (90, Action::Exit(0)),
        ],
    )
}

fn reported_output(world: &World) -> String {
    let output = world.events.iter().filter_map(|event| match event {
        CoordinatorEvent::Wrote { output, .. } => Some(String::from_utf8_lossy(output).into_owned()),
        CoordinatorEvent::Heartbeat(_) => Some("-".to_owned()),
        _ => None,
    });
    output.collect()
}

#[test]
fn output_from_both_routes_is_reported_once_and_in_order() {
    let mut world = collecting();
    world.run_until(Instant::from_millis(255));
    let job = Spec::decode(&world.keys[&JobPath::new("_rexec", SESSION).job()]).unwrap();
    assert_eq!(job.inbox, Some(INBOX));
    let world = world.run();
    assert_eq!((reported_output(&world).as_str(), world.coordinator.outcome()), ("012-45", Some(Outcome::Success)));
    let of = |taken, have| BTreeMap::from([("a".to_owned(), Progress { taken, have })]);
    let progress: Vec<_> = world.progress.iter().map(|(_, progress)| progress.clone()).collect();
    let (nothing, gap) = (BTreeMap::new(), of(1, 3));
    assert_eq!(progress[..5], [nothing, gap, of(3, 3), of(4, 4), of(5, 5)], "chunks after a gap are not consumed");
    assert!(!world.collects, "the inbox is closed when the job ends");
}

#[test]
fn job_has_no_inbox_if_the_agent_cannot_collect() {
    let mut world = collecting();
    world.collects = false;
    world.collected.clear();
    world.run_until(Instant::from_millis(255));
    let job = Spec::decode(&world.keys[&JobPath::new("_rexec", SESSION).job()]).unwrap();
    assert_eq!((job.inbox, world.progress.len()), (None, 0));
    let mut world = collecting();
    world.failing = Some(("Open", true));
    world.run_until(Instant::from_millis(255));
    let job = Spec::decode(&world.keys[&JobPath::new("_rexec", SESSION).job()]).unwrap();
    assert_eq!((job.inbox, world.progress.len()), (None, 0), "the job runs without an inbox");
}

#[test]
fn slow_user_pauses_the_collection() {
    let mut world = collecting();
    world.run_until(Instant::from_millis(225));
    world.slow = true;
    world.run_until(Instant::from_millis(60_000));
    assert!(world.ended.is_none() && world.undelivered > 0);
    let later: Vec<_> = world.progress.iter().filter(|(at, _)| *at > Instant::from_millis(300)).collect();
    assert!((2..=3).contains(&later.len()), "periodic requests keep the inbox open: {later:?}");
    assert!(later.iter().all(|(_, progress)| progress.values().all(|known| known.have == u32::MAX)), "{later:?}");
    assert_eq!(world.renewed, 8, "the session is still renewed");
    world.slow = false;
    (0..world.undelivered).for_each(|_| world.coordinator.told(world.now));
    let world = world.run();
    assert_eq!((reported_output(&world).as_str(), world.coordinator.outcome()), ("012-45", Some(Outcome::Success)));
}

#[test]
fn collect_errors_are_retried_or_end_the_collection() {
    for is_transient in [true, false] {
        let mut world = World::new("yes", Options::default()).plain("a", 40_000, 0);
        (world.members, world.counted, world.collects) = (vec!["a"], 1, true);
        world.run_until(Instant::from_millis(205));
        world.failing = Some(("Collect", is_transient));
        let (id, _) = world.pending_collect.take().unwrap();
        let error = RequestError { text: "it is broken".to_owned(), is_transient };
        world.coordinator.handle_answer(world.now, id, Err(error));
        world.run_until(Instant::from_millis(30_000));
        // A node that has acknowledged the job times out after 4 s. The timeout is suspended while collection is being
        // retried.
        let ended = ms(world.ended);
        assert_eq!(ended, if is_transient { 205 + 15_000 + 4000 } else { 210 + 4000 }, "{:?}", world.events);
        assert!(!world.collects, "the agent was not told");
    }
}
