//! Tests the WAN pool: one join connects all servers, and a restart needs no further join.

use lictor_core::api::agent::{MemberStatus, Request};
use lictor_core::api::{Error, Response, coordinate};
use lictor_core::io::{Notice, PoolEvent};
use lictor_sim::Cluster;
use lictor_sim::cluster::{gossip_address, in_datacenter, peer_id, server, wan_address};
use lictor_tests::sweep;

use super::Datacenters as _;
use super::{joined_datacenters, unjoined_datacenters};
use crate::support::SECOND;

#[test]
#[ignore = "slow"]
fn one_join_connects_all_servers_of_both_datacenters() {
    let mut cluster = unjoined_datacenters(1, |_| {});
    assert_eq!(cluster.datacenters(2), ["dc1"]);
    assert_eq!(cluster.join_wan(12, 1), Ok(Response::Joined(1)));
    cluster.wait_for("all servers know each other", SECOND * 60, |cluster| {
        [1, 2, 3, 11, 12, 13].iter().all(|n| cluster.live_servers(*n) == 6)
    });
    let names: Vec<String> = cluster.wan_members(3).into_iter().map(|member| member.name).collect();
    assert_eq!(names, ["n1.dc1", "n11.dc2", "n12.dc2", "n13.dc2", "n2.dc1", "n3.dc1"]);
    assert_eq!(
        (cluster.datacenters(2), cluster.datacenters(13)),
        (vec!["dc1".into(), "dc2".into()], vec!["dc2".into(), "dc1".into()])
    );
    // The LAN pools stay separate.
    assert!(cluster.agents().all(|(_, agent)| agent.gossip().live() == 4));
    cluster.run(SECOND * sweep(30, 60));
    match cluster.ask(1, coordinate::Request::Datacenters) {
        Ok(Response::DatacenterCoordinates(all)) => {
            let places: Vec<_> = all.iter().map(|one| (one.name.as_str(), one.places.len())).collect();
            assert_eq!(places, [("dc1", 3), ("dc2", 3)]);
            assert_eq!(all[1].places[0].node, "n11");
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn wan_join_fails_for_addresses_outside_the_wan_pool() {
    let mut cluster = unjoined_datacenters(2, |_| {});
    for (what, addresses) in [
        ("a client agent", vec![wan_address(14).to_string()]),
        ("the port of a datacenter's own pool", vec![gossip_address(11).to_string()]),
    ] {
        let joined = cluster.ask(1, Request::Join { addresses, wan: true });
        assert!(matches!(joined, Err(Error::JoinFailed(_))), "{what}: {joined:?}");
    }
    assert_eq!(cluster.ask(4, Request::Join { addresses: Vec::new(), wan: true }), Err(Error::NotAServer));
    assert_eq!(cluster.live_servers(1), 3, "only those of its own datacenter");
}

#[test]
#[ignore = "slow"]
fn restarted_datacenter_finds_the_others_again() {
    let mut cluster = joined_datacenters(3, |_| {});
    cluster.run(SECOND * 10);
    (11..=14).for_each(|n| cluster.power_off(n));
    cluster.run(SECOND * 120);
    assert_eq!(cluster.live_servers(1), 3);
    (11..=14).for_each(|n| cluster.restart(n));
    cluster.wait_for("both see each other", SECOND * 10, |cluster| {
        cluster.live_servers(1) == 6 && cluster.live_servers(13) == 6
    });
}

#[test]
#[ignore = "slow"]
fn remote_servers_are_saved_once_a_full_disk_has_space() {
    let mut cluster = unjoined_datacenters(3, |_| {});
    cluster.fill_disk(11, true);
    assert_eq!(cluster.join_wan(12, 1), Ok(Response::Joined(1)));
    cluster.wait_for("the server knows all others", SECOND * 60, |cluster| cluster.live_servers(11) == 6);
    // The server tries to save the final list during this time.
    cluster.run(SECOND * 10);
    assert!(!cluster.has_file(11, "agent/wan"));
    cluster.fill_disk(11, false);
    cluster.wait_for("the server saves the list", SECOND * 10, |cluster| cluster.has_file(11, "agent/wan"));
}

#[test]
#[ignore = "slow"]
fn moved_server_rejoins_the_wan_pool_at_its_new_address() {
    let mut cluster = joined_datacenters(4, |_| {});
    // The server loses its disk and restarts at another address.
    cluster.wipe(13);
    let mut moved = in_datacenter("dc2", server(15));
    moved.name = "n13".to_owned();
    cluster.start(moved);
    cluster.join(15, 11);
    cluster.wait_for("the others see where it is", SECOND * 120, |cluster| {
        let there = wan_address(15).ip();
        [1, 2, 3, 11, 12].iter().all(|n| {
            let members = cluster.wan_members(*n);
            members.iter().any(|member| member.name == "n13.dc2" && member.address == there)
        })
    });
}

#[test]
#[ignore = "slow"]
fn restarted_server_lists_the_addresses_of_an_unreachable_datacenter() {
    let failed = |cluster: &mut Cluster| -> Vec<String> {
        let members = cluster.wan_members(1).into_iter();
        members.filter(|member| member.status == MemberStatus::Failed).map(|member| member.name).collect()
    };
    let mut cluster = joined_datacenters(1, |_| {});
    cluster.run(SECOND * 20);
    (1..=3).chain(11..=13).for_each(|n| cluster.power_off(n));
    (1..=3).for_each(|n| cluster.power_on(n));
    assert_eq!(failed(&mut cluster).len(), 0);

    cluster.run(SECOND * 12);
    let saved = [11, 12, 13].map(|n| wan_address(n).to_string());
    assert_eq!(failed(&mut cluster), saved);
    cluster.ask(1, Request::ForceLeave { node: saved[2].clone(), prune: true }).unwrap();
    assert_eq!(failed(&mut cluster), saved[..2]);

    (11..=12).for_each(|n| cluster.power_on(n));
    cluster.wait_for("the servers are back", SECOND * 30, |cluster| cluster.live_servers(1) == 5);
    assert_eq!(failed(&mut cluster).len(), 0);
}

#[test]
fn leaving_server_leaves_both_pools() {
    let mut cluster = joined_datacenters(5, |_| {});
    cluster.ask(13, Request::Leave).unwrap();
    cluster.wait_for("the others know", SECOND * 30, |cluster| {
        cluster.live_servers(1) == 5 && cluster.live_servers(11) == 5
    });
    assert!(!cluster.notices().iter().any(|(_, notice)| matches!(notice, Notice::Wan(PoolEvent::Failed { .. }))));
}

#[test]
fn second_datacenter_with_the_same_name_is_reported() {
    let mut cluster = unjoined_datacenters(6, |config| {
        if config.datacenter == "dc2" {
            // The second datacenter uses the same name as the first.
            config.datacenter = "dc1".to_owned();
        }
    });
    assert_eq!(cluster.join_wan(12, 1), Ok(Response::Joined(1)));
    cluster.wait_for("a server tells that", SECOND * 180, |cluster| {
        cluster
            .notices()
            .iter()
            .any(|(n, notice)| *n == 1 && matches!(notice, Notice::Wan(PoolEvent::SameDatacenter { .. })))
    });
    assert_eq!(cluster.datacenters(1), ["dc1"]);
}

/// A server has the same ID as a server in another datacenter. It must leave the WAN pool and drop its routes to other
/// datacenters.
#[test]
#[ignore = "slow"]
fn server_with_a_duplicate_id_has_no_route_to_other_datacenters() {
    let mut cluster = unjoined_datacenters(7, |config| {
        if config.name == "n12" {
            config.id = peer_id(2);
        }
    });
    assert_eq!(cluster.join_wan(12, 1), Ok(Response::Joined(1)));
    let loser = |cluster: &Cluster| {
        let mut lost =
            cluster.notices().iter().filter(|(_, notice)| matches!(notice, Notice::Wan(PoolEvent::IdLost { .. })));
        lost.next().map(|(n, _)| *n)
    };
    cluster.wait_for("one of the two is turned out", SECOND * 60, |cluster| loser(cluster).is_some());
    let n = loser(&cluster).unwrap();
    assert_eq!(cluster.datacenters(n), [if n == 12 { "dc2" } else { "dc1" }]);
    assert_eq!(cluster.wan_members(n).len(), 1);
    assert!(cluster.is_running(n), "its own datacenter needs it");
}
