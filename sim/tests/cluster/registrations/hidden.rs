//! Tests the warning about leftover services that an agent's token cannot read.

use lictor_core::api::catalog::{Deregistration, Request};
use lictor_core::status::{Kind, Level};
use lictor_sim::Cluster;
use lictor_sim::cluster::peer_id;

use super::guarded::{ME, NODE, ROOT, checked, in_catalog, register, start_client, start_cluster};
use crate::support::{DONE, run_inspected, warnings};

/// Replaces a machine that has the service `web` with one that has `pay`. `id` is the number of the newcomer's ID.
fn replaced(agent_token: &str, id: u64) -> Cluster {
    let mut cluster = start_cluster(|_| {});
    assert_eq!(cluster.ask_as(ME, "web", register(checked("", "web"))), DONE);

    cluster.wipe(ME);
    start_client(&mut cluster, |config| {
        config.id = peer_id(id);
        config.acl.agent_token = Some(agent_token.into());
    });
    assert_eq!(cluster.ask_as(ME, "pay", register(checked("", "pay"))), DONE);
    run_inspected(&mut cluster, 25);
    cluster
}

#[test]
#[ignore = "slow"]
fn status_names_an_agent_until_its_hidden_services_are_gone() {
    for id in [8, ME] {
        let mut cluster = replaced("node", id);
        let warning = warnings(&cluster, 1).remove(0);
        assert_eq!((warning.level, warning.kind), (Level::Warning, Kind::HiddenServices));
        assert_eq!(warning.nodes, [NODE]);

        let removal = Deregistration { node: NODE.into(), service_id: "web".into(), ..Deregistration::default() };
        assert_eq!(cluster.ask_as(1, ROOT, Request::Deregister(removal)), DONE);
        run_inspected(&mut cluster, 12);
        assert_eq!(warnings(&cluster, 1), [], "the agent's own service is no leftover, although it is hidden too");
    }
}

#[test]
fn agent_with_a_node_identity_removes_the_services_without_a_warning() {
    let cluster = replaced("agent", 8);
    assert_eq!(in_catalog(&cluster), ["pay"]);
    assert_eq!(warnings(&cluster, 1), []);
}
