//! Tests two datacenters with the same name. Calls must go to the datacenter that had the name first.

use std::collections::BTreeSet;

use lictor_core::api::agent::{Member, Request};
use lictor_core::api::{Consistency, Error, Response};
use lictor_core::config::{Config, DATACENTER_ID_TAG, OTHER_DATACENTER_TAG};
use lictor_core::id::PeerId;
use lictor_core::io::{Notice, PoolEvent};
use lictor_core::raft::Configuration;
use lictor_core::status::Kind;
use lictor_sim::Cluster;
use lictor_sim::cluster::{address, in_datacenter, peer_id, server, wan_address};
use lictor_tests::sweep;
use uuid::Uuid;

use super::Datacenters as _;
use super::{joined_datacenters, unjoined_datacenters};
use crate::quiet::expecting_server;
use crate::support::{ClusterExt as _, DONE, SECOND, get, put, value};

/// The host of the newcomer. This server claims the name of an existing datacenter.
const NEWCOMER: u64 = 21;

/// Returns the configuration of a server that forms a separate datacenter, but uses the name of an existing one.
fn conflicting_server(datacenter: &str) -> Config {
    let members = Configuration::new([(peer_id(NEWCOMER), address(NEWCOMER))]);
    // The LAN pool has a unique name. Only the datacenter name conflicts.
    let config = in_datacenter("elsewhere", Config { bootstrap: Some(members), ..server(NEWCOMER) });
    Config { datacenter: datacenter.to_owned(), ..config }
}

/// Test helpers that inspect datacenter IDs and start a server with a conflicting datacenter name.
trait NameConflicts {
    /// Returns the datacenter IDs in the WAN tags of the servers of `datacenter`. The tags are read from the member
    /// list of server `n`.
    fn shown_ids(&mut self, n: u64, datacenter: &str) -> BTreeSet<Option<String>>;

    /// Returns the datacenter IDs that are advertised in the LAN pool of agent `n`. The IDs come from the members'
    /// tags.
    fn lan_ids(&self, n: u64) -> BTreeSet<Uuid>;

    fn knows_datacenter(&self, n: u64, name: &str) -> bool;

    /// Starts a server with a conflicting datacenter name, and joins it to the WAN pool via the server `through`.
    fn start_conflicting_server(&mut self, config: Config, through: u64);

    fn servers_of(&self, n: u64, datacenter: &str) -> BTreeSet<PeerId>;

    fn has_reported(&self, n: u64, is_match: impl Fn(&PoolEvent) -> bool) -> bool;
}

impl NameConflicts for Cluster {
    fn shown_ids(&mut self, n: u64, datacenter: &str) -> BTreeSet<Option<String>> {
        let members = self.wan_members(n).into_iter().filter(|member| member.tags["dc"] == datacenter);
        members.map(|member| member.tags.get(DATACENTER_ID_TAG).cloned()).collect()
    }

    fn lan_ids(&self, n: u64) -> BTreeSet<Uuid> {
        let Some((_, agent)) = self.agents().find(|(at, _)| *at == n) else { return BTreeSet::new() };
        let tags = agent.gossip().members().flat_map(|member| member.tags.iter());
        let ids = tags.filter(|(name, _)| name.starts_with(DATACENTER_ID_TAG));
        ids.filter_map(|(_, id)| Uuid::try_parse(id).ok()).collect()
    }

    fn knows_datacenter(&self, n: u64, name: &str) -> bool {
        self.agent(n).datacenter_ids().any(|(known, _)| known == name)
    }

    fn start_conflicting_server(&mut self, config: Config, through: u64) {
        self.start(config);
        self.wait_for("it leads itself", SECOND * 20, |cluster| cluster.agent(NEWCOMER).raft().is_leader());
        assert_eq!(self.join_wan(NEWCOMER, through), Ok(Response::Joined(1)));
        self.wait_for("all see it", SECOND * 60, |cluster| {
            [1, 2, 3, 11, 12, 13].iter().all(|n| {
                !cluster.is_running(*n) || cluster.wan_members(*n).iter().any(|member| member.name.starts_with("n21."))
            })
        });
    }

    fn servers_of(&self, n: u64, datacenter: &str) -> BTreeSet<PeerId> {
        self.agent(n).servers_of(datacenter).into_iter().collect()
    }

    fn has_reported(&self, n: u64, is_match: impl Fn(&PoolEvent) -> bool) -> bool {
        self.notices().iter().any(|(at, notice)| *at == n && matches!(notice, Notice::Wan(event) if is_match(event)))
    }
}

fn first_three() -> BTreeSet<PeerId> {
    [1, 2, 3].map(peer_id).into()
}

/// Returns whether server `n` warns that a datacenter is unreachable.
fn misses_datacenter(cluster: &mut Cluster, n: u64) -> bool {
    cluster.inspect();
    cluster.agent(n).conditions().iter().any(|condition| condition.kind == Kind::Datacenter)
}

/// Starts two datacenters whose servers know each other's datacenter IDs.
fn with_known_ids(seed: u64) -> Cluster {
    let mut cluster = joined_datacenters(seed, |_| {});
    cluster.wait_for("the names are bound", SECOND * 60, |cluster| {
        [1, 2, 3].iter().all(|n| cluster.knows_datacenter(*n, "dc2"))
            && [11, 12, 13].iter().all(|n| cluster.knows_datacenter(*n, "dc1"))
    });
    cluster
}

#[test]
#[ignore = "slow"]
fn newcomer_with_a_conflicting_name_gets_no_calls() {
    let mut cluster = with_known_ids(1);
    cluster.start_conflicting_server(conflicting_server("dc1"), 12);
    assert_eq!(cluster.put_at(NEWCOMER, "k", "newcomer"), DONE);
    for at in [11, 12, 13, 14] {
        assert_eq!(cluster.ask_in(at, "dc1", put("k", "right")), DONE);
        assert_eq!(value(&cluster.ask_in(at, "dc1", get("k", Consistency::Default))).as_deref(), Some("right"));
    }
    assert_eq!(value(&cluster.ask(1, get("k", Consistency::Default))).as_deref(), Some("right"));
    assert_eq!(value(&cluster.ask(NEWCOMER, get("k", Consistency::Default))).as_deref(), Some("newcomer"));
    for n in [11, 12, 13] {
        assert!(
            cluster.has_reported(n, |event| matches!(event, PoolEvent::NameTaken { name, .. } if name == "n21.dc1"))
        );
    }
    for n in [1, 2, 3] {
        assert!(
            cluster
                .has_reported(n, |event| matches!(event, PoolEvent::SameDatacenter { name, .. } if name == "n21.dc1"))
        );
    }
    let marked = |members: Vec<Member>| -> Vec<String> {
        let marked = members.into_iter().filter(|member| member.tags.contains_key(OTHER_DATACENTER_TAG));
        marked.map(|member| member.name).collect()
    };
    for n in [1, 11, 12] {
        assert_eq!(marked(cluster.wan_members(n)), ["n21.dc1"], "{n}");
    }
    // The name stays bound to the original datacenter across restarts on both sides.
    (11..=14).for_each(|n| cluster.power_off(n));
    (1..=3).for_each(|n| cluster.power_off(n));
    cluster.run(SECOND * 60);
    (11..=14).for_each(|n| cluster.restart(n));
    let is_called =
        |cluster: &Cluster| [11, 12, 13].iter().any(|n| cluster.servers_of(*n, "dc1").contains(&peer_id(NEWCOMER)));
    assert!(!cluster.run_until(SECOND * 60, is_called));
    cluster.wait_for("they see the newcomer alone", SECOND * 300, |cluster| cluster.live_servers(11) == 4);
    let lost = cluster.ask_in(11, "dc1", get("k", Consistency::Default));
    assert!(matches!(lost, Err(Error::NoPathToDatacenter | Error::DatacenterUnreachable(_))), "{lost:?}");
    (1..=3).for_each(|n| cluster.restart(n));
    cluster.wait_for("it is found again", SECOND * 60, |cluster| {
        [11, 12, 13].iter().all(|n| cluster.servers_of(*n, "dc1") == first_three())
    });
    assert_eq!(value(&cluster.ask_in(14, "dc1", get("k", Consistency::Default))).as_deref(), Some("right"));
}

/// Starts a new server that claims an existing datacenter's name, and checks that all other servers soon report the
/// conflict. The new server gets its datacenter ID while it is still joining, so at first it can gossip that ID to only
/// a few members.
#[test]
fn conflicting_newcomer_that_joins_at_startup_is_reported_soon() {
    let mut cluster = with_known_ids(7);
    let mut config = conflicting_server("dc1");
    config.wan.as_mut().unwrap().retry.join = vec![wan_address(12).to_string()];
    cluster.start(config);
    cluster.wait_for("all name it", SECOND * 10, |cluster| {
        let is_match = |event: &PoolEvent| {
            matches!(event, PoolEvent::NameTaken { name, .. } | PoolEvent::SameDatacenter { name, .. } if name == "n21.dc1")
        };
        [1, 2, 3, 11, 12, 13].iter().all(|n| cluster.has_reported(*n, is_match))
    });
    for n in [1, 11] {
        assert!(!misses_datacenter(&mut cluster, n), "the original servers still answer");
    }
}

#[test]
fn datacenter_rebuilt_with_a_new_id_is_reported_as_unreachable() {
    let mut cluster = with_known_ids(8);
    let id = cluster.agent(11).datacenter_ids().find(|(name, _)| *name == "dc1").unwrap().1;
    (1..=4).for_each(|n| cluster.wipe(n));
    cluster.wait_for("the former servers have failed", SECOND * 300, |cluster| cluster.live_servers(11) == 3);
    let successor = |n: u64, datacenter_id| {
        let config = in_datacenter("elsewhere", expecting_server(20 + n, 3));
        Config { name: format!("n{n}"), datacenter: "dc1".to_owned(), datacenter_id, ..config }
    };

    (1..=3).for_each(|n| cluster.start(successor(n, None)));
    (22..=23).for_each(|n| cluster.join(n, 21));
    assert_eq!(cluster.join_wan(21, 11), Ok(Response::Joined(1)));
    cluster.wait_for("no server is listed as failed", SECOND * 120, |cluster| {
        let members = cluster.wan_members(11);
        members.len() == 6
            && members.iter().filter(|member| member.tags.contains_key(OTHER_DATACENTER_TAG)).count() == 3
    });
    assert!(misses_datacenter(&mut cluster, 11));
    assert_eq!(cluster.datacenters(11), ["dc2", "dc1"]);
    let lost = cluster.ask_in(14, "dc1", get("k", Consistency::Default));
    assert_eq!(lost, Err(Error::DatacenterUnreachable("dc1".to_owned())));

    (1..=3).for_each(|n| cluster.start(successor(n, Some(id))));
    cluster.wait_for("it gets calls", SECOND * 60, |cluster| !cluster.servers_of(11, "dc1").is_empty());
    assert!(!misses_datacenter(&mut cluster, 11));
}

#[test]
#[ignore = "slow"]
fn wiped_server_learns_datacenter_ids_from_its_peers() {
    let mut cluster = with_known_ids(2);
    cluster.start_conflicting_server(conflicting_server("dc1"), 1);
    cluster.wipe(13);
    let mut empty = in_datacenter("dc2", server(15));
    empty.name = "n15".to_owned();
    cluster.start(empty);
    cluster.join(15, 11);
    cluster.wait_for("it is brought along", SECOND * 60, |cluster| cluster.live_servers(15) == 7);
    assert_eq!(cluster.servers_of(15, "dc1"), first_three());
    assert!(cluster.knows_datacenter(15, "dc1"));
}

#[test]
#[ignore = "slow"]
fn rebuilt_datacenter_regains_its_name_once_its_id_is_configured() {
    let mut cluster = with_known_ids(3);
    let id = cluster.agent(11).datacenter_ids().find(|(name, _)| *name == "dc1").unwrap().1;
    (1..=4).for_each(|n| cluster.wipe(n));
    cluster.start_conflicting_server(conflicting_server("dc1"), 12);
    cluster.wait_for("the former servers are missed", SECOND * 300, |cluster| cluster.servers_of(11, "dc1").is_empty());
    let expected = |event: &PoolEvent| matches!(event, PoolEvent::NameTaken { expected, .. } if *expected == id);
    assert!(cluster.has_reported(11, expected));
    cluster.start(Config { datacenter_id: Some(id), ..conflicting_server("dc1") });
    cluster.wait_for("it gets calls", SECOND * 60, |cluster| {
        [11, 12, 13].iter().all(|n| cluster.servers_of(*n, "dc1") == [peer_id(NEWCOMER)].into())
    });
    // The server keeps the ID when it restarts without the setting.
    cluster.start(conflicting_server("dc1"));
    cluster.wait_for("it leads itself", SECOND * 20, |cluster| cluster.agent(NEWCOMER).raft().is_leader());
    cluster.run(SECOND * 30);
    assert_eq!(cluster.shown_ids(11, "dc1").into_iter().flatten().next_back(), Some(id.to_string()));
    assert_eq!(cluster.servers_of(12, "dc1"), [peer_id(NEWCOMER)].into());
}

/// Replaces all servers of `dc1` with one new server that knows no other servers. The servers of `dc2` must find the
/// new server through their `retry_join` addresses.
#[test]
#[ignore = "slow"]
fn datacenter_with_replaced_servers_is_found_through_retry_join() {
    let joins = |config: &mut Config| {
        if let Some(wan) = &mut config.wan {
            wan.retry.join = vec![wan_address(1).to_string(), wan_address(NEWCOMER).to_string()];
        }
    };
    let mut cluster = joined_datacenters(6, joins);
    cluster.wait_for("it has an ID", SECOND * 60, |cluster| cluster.knows_datacenter(11, "dc1"));
    let id = cluster.agent(11).datacenter_ids().find(|(name, _)| *name == "dc1").unwrap().1;
    (1..=4).for_each(|n| cluster.wipe(n));
    cluster.wait_for("the former servers are missed", SECOND * 300, |cluster| cluster.servers_of(11, "dc1").is_empty());
    cluster.start(Config { datacenter_id: Some(id), ..conflicting_server("dc1") });
    cluster.wait_for("it gets calls", SECOND * 90, |cluster| {
        [11, 12, 13].iter().all(|n| cluster.servers_of(*n, "dc1") == [peer_id(NEWCOMER)].into())
    });
}

#[test]
fn name_is_released_once_all_its_servers_have_left() {
    let mut cluster = with_known_ids(4);
    for n in 1..=3 {
        cluster.ask(n, Request::Leave).unwrap();
        cluster
            .wait_for("the others know", SECOND * 30, |cluster| cluster.servers_of(11, "dc1").len() == 3 - n as usize);
    }
    cluster.start_conflicting_server(conflicting_server("dc1"), 12);
    cluster.wait_for("it has the name", SECOND * 60, |cluster| {
        [11, 12, 13].iter().all(|n| cluster.servers_of(*n, "dc1") == [peer_id(NEWCOMER)].into())
    });
}

#[test]
#[ignore = "slow"]
fn contested_name_is_released_once_all_its_servers_have_left() {
    let mut cluster = with_known_ids(4);
    cluster.start_conflicting_server(conflicting_server("dc1"), 12);
    cluster.wait_for("all advertise the binding", SECOND * 60, |cluster| {
        cluster.agent(11).gossip().members().filter(|it| it.tags.keys().any(|tag| tag.ends_with(":dc1"))).count() == 3
    });
    for n in 1..=3 {
        assert!(!cluster.servers_of(11, "dc1").contains(&peer_id(NEWCOMER)));
        cluster.ask(n, Request::Leave).unwrap();
        cluster.wait_for("it has left", SECOND * 30, |cluster| !cluster.servers_of(11, "dc1").contains(&peer_id(n)));
    }
    cluster.wait_for("the newcomer has the name", SECOND * 60, |cluster| {
        [11, 12, 13].iter().all(|n| cluster.servers_of(*n, "dc1") == [peer_id(NEWCOMER)].into())
    });
}

#[test]
fn name_of_diskless_servers_is_released_once_they_are_gone() {
    let mut cluster = with_known_ids(5);
    let config = |id| {
        let mut config = conflicting_server("dc3");
        config.settings.dev_mode = true;
        config.id = peer_id(id);
        config.gossip.options.pool = format!("lan:{id}");
        config.bootstrap = Some(Configuration::new([(peer_id(id), address(NEWCOMER))]));
        config
    };
    cluster.start_conflicting_server(config(NEWCOMER), 12);
    cluster.wait_for("its name is bound", SECOND * 60, |cluster| cluster.knows_datacenter(11, "dc3"));
    // The server restarts with an empty disk before any peer has noticed its failure.
    cluster.wipe(NEWCOMER);
    cluster.start_conflicting_server(config(31), 12);
    cluster.wait_for("it is found again", SECOND * 60, |cluster| {
        [1, 2, 3, 11, 12, 13].iter().all(|n| cluster.servers_of(*n, "dc3") == [peer_id(31)].into())
    });
}

#[test]
#[ignore = "slow"]
fn servers_agree_on_one_id_despite_repeated_leader_crashes() {
    let mut several = 0;
    let seeds = sweep(2, 20);
    for seed in 0..seeds {
        let mut cluster = Cluster::new(100 + seed);
        cluster.disks().task_latency = SECOND / 1000..SECOND;
        let all: Vec<u64> = vec![1, 2, 3];
        for n in &all {
            cluster.start(in_datacenter("dc1", expecting_server(*n, 3)));
            cluster.join(*n, 1);
        }
        let mut made: BTreeSet<Uuid> = BTreeSet::new();
        for _ in 0..6 {
            let pause = cluster.rng().duration(SECOND / 100, SECOND * 3);
            cluster.run_until(SECOND * 20, |cluster| cluster.agents().any(|(_, agent)| agent.raft().is_leader()));
            cluster.run(pause);
            let leader = cluster.agents().find(|(_, agent)| agent.raft().is_leader()).map(|(n, _)| n);
            if let Some(leader) = leader {
                cluster.power_off(leader);
                cluster.run(pause);
                cluster.restart(leader);
            }
            made.extend(all.iter().flat_map(|n| cluster.lan_ids(*n)));
        }
        several += usize::from(made.len() > 1);
        cluster.wait_for("all show the same one", SECOND * 120, |cluster| {
            let shown: BTreeSet<Option<String>> = all.iter().flat_map(|n| cluster.shown_ids(*n, "dc1")).collect();
            shown.len() == 1 && !shown.contains(&None)
        });
    }
    println!("in {several} of {seeds} runs, several leaders made an ID");
}

#[test]
#[ignore = "slow"]
fn two_datacenters_that_join_with_the_same_name_are_reported() {
    let mut cluster = unjoined_datacenters(6, |_| {});
    cluster.start(conflicting_server("dc1"));
    cluster.wait_for("it leads itself", SECOND * 20, |cluster| cluster.agent(NEWCOMER).raft().is_leader());
    assert_eq!(cluster.join_wan(NEWCOMER, 1), Ok(Response::Joined(1)));
    cluster.run(SECOND * 30);
    assert_eq!(cluster.join_wan(12, 1), Ok(Response::Joined(1)));
    cluster.wait_for("somebody tells", SECOND * 60, |cluster| {
        [11, 12, 13].iter().all(|n| {
            cluster.has_reported(*n, |event| {
                matches!(event, PoolEvent::NameUndecided { .. } | PoolEvent::NameTaken { .. })
            })
        })
    });
}
