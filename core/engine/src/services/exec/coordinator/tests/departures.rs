//! Tests of rollouts whose targets leave the cluster.

use super::*;

/// Returns a rollout that starts `a`, `b` and `c` at 200, 700 and 1,200 ms, after these changes at their times.
fn rollout(changes: &[(u64, &'static str, MemberStatus)]) -> World {
    let options = Options { max_parallel: Some(1), ..Options::default() };
    let mut world = World::new("uptime", options).plain("a", 500, 0).plain("b", 500, 0).plain("c", 500, 0);
    world.members.push("c");
    for &(at, name, status) in changes {
        world.run_until(Instant::from_millis(at));
        world.statuses.insert(name, status);
        world.scheduled.retain(|(_, node, _)| *node != name);
        if status == MemberStatus::Failed {
            world.agents.remove(name);
        }
    }
    world.run()
}

#[test]
fn target_that_leaves_before_its_turn_is_skipped() {
    for status in [MemberStatus::Leaving, MemberStatus::Left] {
        let world = rollout(&[(699, "b", status)]);
        assert_eq!(world.summary().skipped, [Skipped::new("b", SkipReason::Left)]);
        assert_eq!((world.summary().completed, world.coordinator.outcome()), (2, Some(Outcome::Success)));
    }
}

#[test]
fn target_that_returns_in_time_runs() {
    let world = rollout(&[(300, "c", MemberStatus::Left), (1_100, "c", MemberStatus::Alive)]);
    assert_eq!((world.summary().completed, world.summary().skipped), (3, Vec::new()));
}

#[test]
fn target_that_fails_or_leaves_during_its_command_stops_the_rollout() {
    for change in [(300, "b", MemberStatus::Failed), (900, "b", MemberStatus::Left)] {
        let world = rollout(&[change]);
        assert_eq!(world.summary().not_started, ["c"]);
        assert_eq!(world.coordinator.outcome(), Some(Outcome::Unsuccessful));
    }
}

#[test]
fn rollout_that_ran_nowhere_fails() {
    let world = rollout(&["a", "b", "c"].map(|name| (100, name, MemberStatus::Left)));
    assert_eq!((world.summary().skipped.len(), world.coordinator.outcome()), (3, Some(Outcome::Unsuccessful)));
}

#[test]
fn departure_frees_the_bound_but_spares_the_last_healthy_node() {
    let options = Options { wait_healthy: Some(Duration::from_secs(5)), ..Options::default() };
    let instance = |name: &&str| health::Instance {
        node: catalog::Node { name: (*name).to_owned(), ..Default::default() }.into(),
        service: catalog::Service::default().into(),
        checks: Vec::new(),
    };
    for (listed, starts) in [(&["a", "other"][..], true), (&["a"], false), (&["a", "gone"], false)] {
        let targets = ["a", "gone"].map(str::to_owned);
        let mut guard = HealthGuard::new(&targets, &options, Duration::ZERO).unwrap();
        let mut rollout = Rollout::new(targets, &options);
        rollout.update_departures([("gone", true)].into_iter());

        let instances: Vec<_> = listed.iter().map(instance).collect();
        let started = guard.admit(Instant::ZERO, &instances, &mut rollout).concat();
        assert_eq!(started, Vec::from_iter(starts.then_some("a")), "{listed:?}");
    }
}
