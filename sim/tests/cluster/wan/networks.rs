//! Tests the allowed networks of both gossip pools.

use lictor_core::api::agent::Request;
use lictor_core::config::AllowedNetworks;
use lictor_core::gossip::Network;
use lictor_sim::Cluster;
use lictor_sim::cluster::gossip_address;
use lictor_tests::sweep;

use super::{Datacenters as _, joined_datacenters};
use crate::quiet::client;
use crate::support::SECOND;

fn networks_of(hosts: &[u64]) -> Vec<Network> {
    hosts.iter().map(|host| format!("{}/32", gossip_address(*host).ip()).parse().unwrap()).collect()
}

#[test]
fn outside_agent_joins_neither_directly_nor_through_another_member() {
    let mut cluster = Cluster::new(1);
    (1..=4).for_each(|host| cluster.start(client(host)));
    let mut networks = AllowedNetworks::default();
    networks.lan = networks_of(&[1, 2, 3]);
    cluster.restart_within(1, networks);
    let join = |host| Request::Join { addresses: vec![gossip_address(host).to_string()], wan: false };
    assert!(cluster.ask(4, join(1)).is_err());
    assert!(cluster.ask(1, join(4)).unwrap_err().to_string().contains("not in serf_lan_allowed_cidrs"));
    assert_eq!(cluster.agent(4).gossip().members().count(), 1, "the outside agent learns nothing");

    for host in [1, 3, 4] {
        cluster.join(host, 2);
    }
    let knows_outsider = |cluster: &Cluster| cluster.agent(1).gossip().member("n4").is_some();
    assert!(!cluster.run_until(SECOND * 90, knows_outsider));
    assert_eq!([1, 2].map(|host| cluster.agent(host).gossip().live()), [3, 4]);
    cluster.power_off(4);
    assert!(!cluster.run_until(SECOND * 90, knows_outsider), "a failed member is not listed either");
}

#[test]
#[ignore = "slow"]
fn restart_with_a_wan_list_drops_a_known_datacenter() {
    let mut cluster = joined_datacenters(1, |_| {});
    let mut networks = AllowedNetworks::default();
    networks.wan = networks_of(&[1, 2, 3]);
    cluster.restart_within(1, networks);
    cluster.run(SECOND * sweep(30, 90));
    assert_eq!([1, 2].map(|host| cluster.wan_members(host).len()), [3, 6]);
    assert_eq!(cluster.agent(1).gossip().live(), 4, "the LAN pool has its own list");
}
