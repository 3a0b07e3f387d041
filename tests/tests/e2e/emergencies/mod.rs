//! Runs the emergency procedures of `docs/guide/upgrading.md` and `docs/guide/recovery.md` as the pages give them, and
//! compares their output. The tests themselves do only what a page says in prose, such as installing a release.

mod enrollment;
mod machine;
mod site;

use std::fs;
use std::path::Path;

use lictor_tests::{binary, require, require_program};

use self::machine::Machine;
use self::site::{CLIENT, PRIMARY, SECONDARY, SERVERS, Site};
use super::page::{Step, procedure};
use super::releases::{FIFTH, LATEST, PROTOCOL, unpack};

fn guide(name: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/guide").join(name)).unwrap()
}

/// Returns the `console` blocks below a heading of a guide. Panics if the test would not run all of them.
fn blocks<const COUNT: usize>(name: &str, heading: &str) -> [Vec<Step>; COUNT] {
    let blocks = procedure(&guide(name), heading).try_into();
    blocks.unwrap_or_else(|found: Vec<_>| panic!("{heading} has {} blocks instead of {COUNT}", found.len()))
}

/// Waits until every server reports `version` as the active protocol version.
fn wait_for_protocol(site: &Site, version: &str) {
    for server in site.datacenters.iter().flat_map(|datacenter| &datacenter.machines[SERVERS]) {
        server.wait_for("GET", "/v1/agent/self", "", |answer| {
            answer.json()["Stats"]["raft"]["protocol_in_force"] == version
        });
    }
}

fn set_colors(site: &mut Site, color: &str) {
    site.set_color(PRIMARY, color);
    site.set_color(SECONDARY, color);
}

/// Starts the primary's servers after their logs were set aside, and asserts that no other agent uses the empty cluster.
/// Stops the servers again.
fn forget_bootstrap(site: &mut Site) {
    // The client agent still considers the old servers alive, so its periodic state exchange could give their ID to the
    // new ones. The page warns of that race.
    site.client(PRIMARY).must("kill -STOP $agent");
    let servers = &mut site.datacenters[PRIMARY].machines[SERVERS];
    for server in &mut *servers {
        server.must("test ! -e var/lib/lictor/agent/members && systemctl start lictor");
    }
    servers.iter_mut().for_each(|server| server.must("lictor ready -wait=2m"));

    // The restart makes the client agent run the old release too.
    let client = site.client(PRIMARY);
    for resume in ["kill -CONT $agent", "systemctl restart lictor"] {
        client.must(&format!(": > agent.log && {resume}"));
        client.retry("grep -q 'belongs to another cluster' agent.log");
    }
    for datacenter in [PRIMARY, SECONDARY] {
        // The empty cluster would answer with 404. Without servers, the token may be unknown.
        let answer = site.client(datacenter).ask("GET", "/v1/kv/app/color?dc=dc1", "");
        assert!(matches!(answer.status, 403 | 500), "status {} in datacenter {datacenter}", answer.status);
    }
    site.datacenters[PRIMARY].machines[SERVERS].iter_mut().for_each(|server| server.must("systemctl stop lictor"));
}

#[test]
fn upgrade_is_rolled_back_before_and_after_the_activation() {
    let Some(old) = require("released-binaries", unpack(LATEST)) else { return };
    let [check_versions, prepare] = blocks("upgrading.md", "# Upgrading");
    let [postpone, check_postponed] = blocks("upgrading.md", "### Postponing the activation");
    let [restart] = blocks("upgrading.md", "### Before the activation");
    let [stop, bootstrap, start] = blocks("upgrading.md", "### After the activation");
    let new = binary::lictor();
    let mut site = Site::start(&old, 2);

    // A rollback before the activation keeps the writes of the new release.
    site.follow(PRIMARY, &postpone);
    site.upgrade(new);
    set_colors(&mut site, "green");
    site.follow(PRIMARY, &check_postponed);
    site.install(PRIMARY, &old);
    site.install(SECONDARY, &old);
    site.follow(PRIMARY, &restart);
    site.assert_serves("green");

    // The activation also shows that the first rollback has left no `max_protocol` behind.
    site.values.push(("blue", "green".to_owned()));
    site.follow(PRIMARY, &check_versions);
    site.follow(PRIMARY, &prepare);
    site.upgrade(new);
    wait_for_protocol(&site, PROTOCOL);
    set_colors(&mut site, "red");
    for datacenter in [PRIMARY, SECONDARY] {
        site.follow(datacenter, &stop);
        site.install(datacenter, &old);
        site.copy_to_servers(datacenter, "before-upgrade.snap");
        if datacenter == PRIMARY {
            forget_bootstrap(&mut site);
            // The page's remedy for a server that has started too early.
            site.install(datacenter, new);
            for server in &mut site.datacenters[datacenter].machines[SERVERS] {
                server.must("lictor operator set-aside -data-dir=/var/lib/lictor");
            }
            site.install(datacenter, &old);
        }
        site.follow(datacenter, &bootstrap);
        site.follow(datacenter, &start);
    }
    wait_for_protocol(&site, LATEST.protocol);
    site.assert_serves("green");
    site.assert_emptied_servers_are_refused();
}

#[test]
#[ignore = "slow"]
fn datacenters_recover_from_bad_writes_a_lost_quorum_and_lost_servers() {
    let [save, restore] = blocks("recovery.md", "## Backup and restore");
    let [recover, check_replaced] = blocks("recovery.md", "## A lost quorum");
    let [read_id, bootstrap, set_tokens] = blocks("recovery.md", "## Rebuilding a cluster");
    let mut site = Site::start(binary::lictor(), 2);

    for datacenter in [PRIMARY, SECONDARY] {
        site.follow(datacenter, &save);
        site.set_color(datacenter, "red");
        site.follow(datacenter, &restore);
    }
    site.assert_serves("blue");

    for datacenter in [PRIMARY, SECONDARY] {
        // The survivor may lack the newest writes, which the page warns of.
        let machines = &mut site.datacenters[datacenter].machines;
        machines[0].wait_for("GET", "/v1/kv/app/color?raw&stale", "", |answer| answer.text() == "blue");
        machines[1..SERVERS.end].iter_mut().for_each(Machine::lose_data);
        site.follow(datacenter, &recover);
        (1..SERVERS.end).for_each(|server| site.replace(datacenter, server));
        site.follow(datacenter, &check_replaced);
    }
    site.assert_serves("blue");

    set_colors(&mut site, "red");
    for datacenter in [PRIMARY, SECONDARY] {
        site.datacenters[datacenter].machines[SERVERS].iter_mut().for_each(Machine::lose_data);
        site.follow(datacenter, &read_id);
        site.copy_to_servers(datacenter, "backup.snap");
        site.follow(datacenter, &bootstrap);
        site.follow(datacenter, &set_tokens);
    }
    site.assert_serves("blue");
    site.assert_emptied_servers_are_refused();
}

/// Acquires a lock on the client agent's machine, and replaces that machine. Returns the session if it has survived.
fn replace_lock_holder(site: &mut Site) -> Option<String> {
    let client = site.client(PRIMARY);
    client.wait_for("GET", "/v1/health/node/web1", "", |answer| answer.text().contains("serfHealth"));
    let created = client.ask("PUT", "/v1/session/create", r#"{"Name": "billing", "LockDelay": "0s"}"#).json();
    let session = created["ID"].as_str().unwrap();
    client.wait_for("PUT", &format!("/v1/kv/billing/leader?acquire={session}"), "", |answer| answer.text() == "true");
    client.lose_data();
    site.replace(PRIMARY, CLIENT);

    let client = site.client(PRIMARY);
    let node_id = client.output("cat var/lib/lictor/node-id");
    client.wait_for("GET", "/v1/catalog/node/web1", "", |answer| answer.json()["Node"]["ID"] == node_id);
    client.ask("GET", "/v1/session/list", "").text().contains(session).then(|| session.to_owned())
}

#[test]
fn lock_that_the_fifth_release_orphaned_is_found_and_ended() {
    let Some(old) = require("released-binaries", unpack(FIFTH)) else { return };
    if !["curl", "jq"].into_iter().all(require_program) {
        return;
    }
    let [restart_all] = blocks("upgrading.md", "## From a release before 0.7.0");
    let [end_lock] = blocks("locks.md", "## Orphaned locks");
    let new = binary::lictor();
    let mut site = Site::start(&old, 1);
    // The fault of 0.5.0 is a race.
    let session = (0..10).find_map(|_| replace_lock_holder(&mut site)).expect("0.5.0 orphans a lock");
    site.install(PRIMARY, new);
    site.follow(PRIMARY, &restart_all);
    site.client(PRIMARY).wait_for("PUT", "/v1/session/create", r#"{"Name": "expiring", "TTL": "1h"}"#, |_| true);
    site.values.push(("122fcf61-625e-43c0-b917-1fe030229657", session));
    site.follow(PRIMARY, &end_lock);
}
