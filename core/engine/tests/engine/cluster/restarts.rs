//! A server that has restarted does not fail the writes of idle client agents.

use lictor_core::api::Consistency;
use lictor_core::config::DownPolicy;
use lictor_core::io::Input;

use super::guarded::{CLIENT, ROOT, guarded};
use crate::world::{DONE, SECOND, World, address, get, put};

#[test]
fn first_write_after_a_restart_of_the_leader_succeeds() {
    for seed in 0..6 {
        let mut world = guarded(seed, DownPolicy::ExtendCache);
        assert_eq!(world.ask_as(CLIENT, ROOT, put("k", "1")), DONE);
        let leader = world.leader().unwrap();
        world.crash(leader);
        world.restart(leader);
        world.run(SECOND * 3);
        if seed % 2 == 0 {
            // A read does not show that the term has changed.
            world.ask_as(CLIENT, ROOT, get("k", Consistency::Default)).unwrap();
        }
        assert_eq!(world.ask_as(CLIENT, ROOT, put("k", "2")), DONE, "seed {seed}");
    }
}

#[test]
fn write_waits_for_the_successor_of_a_leader_that_died_unnoticed() {
    let mut world = guarded(1, DownPolicy::ExtendCache);
    assert_eq!(world.ask_as(CLIENT, ROOT, put("k", "1")), DONE);
    world.run(SECOND);
    world.crash(world.leader().unwrap());
    assert_eq!(world.ask_as(CLIENT, ROOT, put("k", "2")), DONE);
}

#[test]
fn follower_holds_writes_once_its_connection_to_the_leader_has_ended() {
    for seed in 0..4 {
        let mut world = World::three_servers(seed);
        let (leader, follower) = (world.leader().unwrap(), world.follower());
        assert_eq!(world.put(follower, "k", "1"), DONE);
        world.crash(leader);
        // The leader's last messages arrive before the end of its connection.
        world.run(SECOND / 100);
        world.input(follower, Input::Disconnected { to: address(leader), unsent: Vec::new() });
        assert_eq!(world.put(follower, "k", "2"), DONE, "seed {seed}");
    }
}
