//! Tests that members which are gone for good leave the lists, and that others stay.

use lictor_core::api::agent::{self, MemberStatus};
use lictor_core::gossip::Status;
use lictor_core::io::PoolEvent;
use lictor_sim::Cluster;

use super::absent_agents::{status_at, with_holder};
use crate::quiet::{client, expecting_server};
use crate::support::{ClusterExt as _, DONE, SECOND, run_inspected};

/// Starts three servers and the client agents `n8` and `n9`.
fn with_two_agents() -> Cluster {
    let (mut cluster, _) = with_holder(1);
    cluster.start(client(8));
    cluster.join(8, 1);
    cluster.run(SECOND * 10);
    cluster
}

#[test]
#[ignore = "slow"]
fn removed_server_has_left_only_once_it_is_replaced() {
    let (mut cluster, _) = with_holder(1);
    let (leader, dead) = (cluster.leader().unwrap(), cluster.follower());
    let status = |cluster: &Cluster| cluster.agent(9).gossip().member(&format!("n{dead}")).map(|it| it.status());
    cluster.power_off(dead);
    cluster.run(SECOND * 60);
    assert_eq!(status(&cluster), Some(Status::Failed));

    cluster.start(expecting_server(4, 3));
    cluster.join(4, leader);
    cluster.wait_for("the server has left", SECOND * 40, |cluster| status(cluster) == Some(Status::Left));
    assert!(cluster.members().0.contains(&4));

    cluster.power_on(dead);
    cluster.wait_for("the server is back", SECOND * 40, |cluster| status(cluster) == Some(Status::Alive));
}

#[test]
#[ignore = "slow"]
fn member_that_was_pruned_does_not_return_at_an_agent_that_was_down() {
    for is_pruned in [true, false] {
        let mut cluster = with_two_agents();
        (8..=9).for_each(|host| cluster.power_off(host));
        cluster.run(SECOND * 15);
        if is_pruned {
            assert_eq!(cluster.ask(1, agent::Request::ForceLeave { node: "n9".into(), prune: true }), DONE);
        }
        cluster.run(SECOND * 30);

        cluster.power_on(8);
        run_inspected(&mut cluster, 40);
        assert_eq!(status_at(&mut cluster, 8), (!is_pruned).then_some(MemberStatus::Failed));
    }
}

#[test]
#[ignore = "slow"]
fn dead_member_stays_listed_after_a_complete_power_cut() {
    let mut cluster = with_two_agents();
    [1, 2, 3, 8, 9].into_iter().for_each(|host| cluster.power_off(host));
    [1, 2, 3, 8].into_iter().for_each(|host| cluster.power_on(host));
    run_inspected(&mut cluster, 45);
    assert_eq!([1, 8].map(|host| status_at(&mut cluster, host)), [Some(MemberStatus::Failed); 2]);
    assert_eq!(cluster.catalog()["n9"].0, "critical");
}

#[test]
fn only_an_accusation_of_the_running_agent_is_reported() {
    let (mut cluster, _) = with_holder(1);
    let is_accused = |cluster: &Cluster| cluster.pool_events(9).contains(&PoolEvent::Refuted);
    cluster.power_off(9);
    cluster.run(SECOND * 15);
    cluster.power_on(9);
    cluster.run(SECOND * 10);
    assert_eq!(status_at(&mut cluster, 1), Some(MemberStatus::Alive));
    assert!(!is_accused(&cluster));

    cluster.pause(9, SECOND * 5);
    assert!(cluster.run_until(SECOND * 40, is_accused));
}
