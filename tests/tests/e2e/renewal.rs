//! Agents that enroll by themselves, and that recover their certificates, keyrings and tokens by renewing.

use std::fs;
use std::process::Command;
use std::time::Duration;

use lictor_core::api::enrollment::Role;
use lictor_runtime::identity::Folder;
use lictor_runtime::tls::{ClusterAuthority, Holder};
use lictor_tests::agent::{Process, Signal};
use lictor_tests::enrolled::{Machine, Node, Site};
use lictor_tests::until;
use lictor_tests::wait::until_within;

/// The timeout of a wait that spans a renewal, whose backoff reaches a minute.
const RENEWAL_TIMEOUT: Duration = Duration::from_mins(2);

const NEW_KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";

/// Returns the command for an agent without configuration files.
fn bare_agent(machine: &Machine, join_token: &str) -> Command {
    let mut command = machine.command(&["agent"]);
    command.args(machine.options()).env("LICTOR_JOIN_TOKEN", join_token);
    command
}

/// Kills the agent, so that it does not leave.
fn kill(node: Node) -> Machine {
    node.agent.end(Signal::KILL);
    node.machine
}

fn wait_for_write(node: &Node) {
    until_within(RENEWAL_TIMEOUT, "a write succeeds", || {
        (node.ask("PUT", "/v1/kv/a", "b").status == 200).then_some(())
    });
}

fn wait_for_log(node: &Node, text: &str) {
    until_within(RENEWAL_TIMEOUT, &format!("the log contains {text:?}"), || {
        node.agent.output().contains(text).then_some(())
    });
}

/// Repeats `start` until an agent prints `text` before it serves HTTP. A starting agent asks the servers about its
/// identity for only five seconds, which a busy machine can exceed.
fn start_until_printed(text: &str, mut start: impl FnMut() -> Node) -> Node {
    until_within(RENEWAL_TIMEOUT, &format!("a start prints {text:?}"), || {
        Some(start()).filter(|node| node.agent.output().contains(text))
    })
}

fn wait_for_member(asked: &Node, name: &str, status: &str) {
    // A client agent that meets only an outdated server must first see that server fail.
    until_within(RENEWAL_TIMEOUT, &format!("{name} is {status}"), || {
        let members = asked.run(&["members"]).stdout;
        members.lines().any(|line| line.starts_with(name) && line.contains(status)).then_some(())
    });
}

fn three_servers(site: &Site) -> [Node; 3] {
    let s1 = site.found("s1");
    s1.run(&["operator", "autopilot", "set-config", "-server-stabilization-time=1s"]).success();
    let join_token = s1.join_token(&["-server", "-uses=2"]);
    let [s2, s3] = ["s2", "s3"].map(|name| {
        let machine = site.machine(name);
        machine.start_by(bare_agent(&machine, &join_token), &s1.token)
    });
    s1.wait_for_voters(&["s1", "s2", "s3"]);
    [s1, s2, s3]
}

/// Starts an agent that has enrolled before, without a join token.
fn start_again(machine: &Machine, token: &str) -> Node {
    machine.start_by(bare_agent(machine, ""), token)
}

/// Replaces a stopped machine's certificate with an expired one from the CA of `server`.
fn expire(machine: &Machine, server: &Machine) {
    let authority = ClusterAuthority::new(&Folder::new(&server.data_dir()).ca_keys().unwrap()[0]).unwrap();
    let folder = Folder::new(&machine.data_dir());
    let key = folder.open_key().unwrap();
    let mut credentials = folder.load().unwrap().unwrap();
    let holder = Holder {
        name: &machine.name,
        role: if credentials.is_server { Role::Server } else { Role::Client },
        public_key: key.public_key_raw(),
        datacenter: "dc1",
        domain: "consul",
        addresses: &[],
    };
    credentials.chain = authority.certify(&holder, Duration::ZERO).unwrap();
    folder.save(&credentials).unwrap();
}

fn wait_for_full_lifetime(machine: &Machine) {
    until_within(RENEWAL_TIMEOUT, &format!("{} has a certificate for days", machine.name), || {
        let credentials = Folder::new(&machine.data_dir()).load().unwrap()?;
        (credentials.time_left() > Duration::from_hours(6 * 24)).then_some(())
    });
}

#[test]
fn agent_waits_for_the_servers_enrolls_and_stays_protected_without_its_join_token() {
    let site = Site::new();
    let s1 = site.found("s1");
    let token = s1.token.clone();
    let join_token = s1.join_token(&[]);
    let s1 = kill(s1);

    let c1 = site.machine("c1");
    let waiting = Process::run(bare_agent(&c1, &join_token));
    waiting.wait_for_output("Cannot enroll yet");
    let s1 = s1.start(&token);
    wait_for_member(&s1, "c1", "alive");
    assert!(!waiting.output().contains(&join_token));
    drop(waiting);

    let c1 = start_again(&c1, &token);
    c1.run(&["reload"]).success();
    wait_for_write(&c1);
    assert_eq!(c1.agent.ask("PUT", "/v1/kv/a", b"b").status, 403);

    let mut late = Process::run(bare_agent(&site.machine("c2"), &join_token));
    late.wait_for_output("used up");
    assert!(!late.wait().success());
}

#[test]
fn cluster_recovers_after_all_certificates_have_expired() {
    let site = Site::new();
    let [s1, s2, s3] = three_servers(&site);
    let token = s1.token.clone();
    let c1 = site.join("c1", &s1.join_token(&[]), &s1);
    let machines = [s1, s2, s3, c1].map(kill);
    for machine in &machines {
        expire(machine, &machines[0]);
    }

    let nodes = machines.each_ref().map(|machine| start_again(machine, &token));
    wait_for_write(&nodes[3]);
    machines.iter().for_each(wait_for_full_lifetime);
}

#[test]
#[ignore = "slow"]
fn server_and_client_agent_that_missed_a_gossip_key_rotation_rejoin() {
    let site = Site::new();
    let [s1, _s2, s3] = three_servers(&site);
    let c1 = site.join("c1", &s1.join_token(&[]), &s1);
    let keyring = |machine: &Machine| -> Vec<String> {
        serde_json::from_slice(&fs::read(machine.data_dir().join("serf/local.keyring")).unwrap()).unwrap()
    };
    let old_key = keyring(&s1.machine).remove(0);
    let absent = [s3, c1].map(kill);
    for machine in &absent {
        wait_for_member(&s1, &machine.name, "failed");
        s1.run(&["force-leave", &machine.name]).success();
    }
    // The WAN pool needs over half a minute to detect the failure, and awaits the server's answer until then.
    until_within(RENEWAL_TIMEOUT, "s3 has left the WAN pool", || {
        s1.run(&["members", "-wan", "-status=left"]).stdout.contains("s3.dc1").then_some(())
    });
    for step in [format!("-install={NEW_KEY}"), format!("-use={NEW_KEY}"), format!("-remove={old_key}")] {
        until("the remaining members accept the step", || s1.run(&["keyring", &step]).is_success.then_some(()));
    }

    let _returned = absent.each_ref().map(|machine| start_again(machine, &s1.token));
    for machine in &absent {
        wait_for_member(&s1, &machine.name, "alive");
        until("the new keyring is stored", || (keyring(machine) == [NEW_KEY]).then_some(()));
    }
    assert_eq!(keyring(&s1.machine), [NEW_KEY]);
}

#[test]
fn forgotten_agent_says_so_and_enrolls_again_with_its_services() {
    let site = Site::new();
    let s1 = site.found("s1");
    let c1 = site.join("c1", &s1.join_token(&[]), &s1);
    assert_eq!(c1.ask("PUT", "/v1/agent/service/register", r#"{"Name": "web"}"#).status, 200);
    let c1 = kill(c1);
    wait_for_member(&s1, "c1", "failed");
    s1.run(&["force-leave", "-prune", "c1"]).success();
    // A fingerprint in the table can contain "c1" too.
    until("the record is gone", || (!s1.run(&["join-token", "machines"]).success().contains("\nc1 ")).then_some(()));

    let refused = c1.start(&s1.token);
    refused.agent.wait_for_output("must enroll again");
    until("status warns", || s1.run(&["status"]).stdout.contains("must enroll again").then_some(()));
    drop(refused);

    // The agent enrolls before its start, or in the background if the servers answer late.
    let _c1 = c1.start_by(bare_agent(&c1, &s1.join_token(&[])), &s1.token);
    until_within(RENEWAL_TIMEOUT, "the record is back", || {
        s1.run(&["join-token", "machines"]).success().contains("\nc1 ").then_some(())
    });
    until_within(RENEWAL_TIMEOUT, "the service is in the catalog", || {
        let instances = s1.ask("GET", "/v1/catalog/service/web", "").json();
        (instances[0]["Node"] == "c1").then_some(())
    });
}

#[test]
fn client_agent_rejoins_after_the_first_server_is_replaced() {
    let site = Site::new();
    let s1 = site.found("s1");
    s1.run(&["operator", "autopilot", "set-config", "-server-stabilization-time=1s"]).success();
    let c1 = site.join("c1", &s1.join_token(&[]), &s1);
    let join_token = s1.join_token(&["-server", "-uses=2"]);
    let others = ["s2", "s3"].map(|name| site.join(name, &join_token, &s1));
    s1.wait_for_voters(&["s1", "s2", "s3"]);
    until("the client agent has stored the new servers", || {
        let stored = Folder::new(&c1.machine.data_dir()).load().unwrap()?;
        (stored.servers.len() == 3 && stored.gossip_addresses.len() == 3).then_some(())
    });
    s1.run(&["leave"]).success();
    others[0].wait_for_voters(&["s2", "s3"]);
    drop(s1);

    c1.agent.end(Signal::TERM);
    let c1 = c1.machine.start(&c1.token);
    c1.run(&["ready", "-wait=1m"]).success();
    wait_for_write(&c1);
}

fn wait_for_refusal(node: &Node) {
    until_within(RENEWAL_TIMEOUT, "the readiness probe names the refusal", || {
        let ready = node.run(&["ready"]);
        (!ready.is_success && ready.failure().contains("must enroll again")).then_some(())
    });
}

#[test]
fn stale_server_does_not_hide_a_missed_rotation() {
    let site = Site::new();
    let [s1, _s2, s3] = three_servers(&site);
    let c1 = site.join("c1", &s1.join_token(&[]), &s1);
    let [s3, c1] = [s3, c1].map(kill);
    wait_for_member(&s1, "s3", "failed");
    wait_for_member(&s1, "c1", "failed");
    s1.run(&["tls", "rotate-ca", "-force"]).success();

    let _stale = start_again(&s3, &s1.token);
    let token_file = c1.root.join("join.token");
    fs::write(&token_file, "").unwrap();
    let mut command = c1.agent_command();
    command.env("LICTOR_JOIN_TOKEN_FILE", &token_file);
    let node = c1.start_by(command, &s1.token);
    wait_for_refusal(&node);
    wait_for_log(&node, "has missed a CA rotation");

    fs::write(&token_file, s1.join_token(&[])).unwrap();
    node.run(&["ready", "-wait=2m"]).success();
    assert_eq!(authorities(&c1), authorities(&s1.machine));
    wait_for_write(&node);
}

#[test]
fn replaced_agent_is_never_ready() {
    let site = Site::new();
    let s1 = site.found("s1");
    let join_token = s1.join_token(&["-uses=2"]);
    let [replaced, successor] = ["c1", "c1"].map(|name| site.machine(name));
    replaced.enroll(&join_token, &[]).success();
    successor.enroll(&join_token, &[]).success();

    let node = replaced.start(&s1.token);
    node.run(&["ready", "-wait=3s"]).failure();
    wait_for_refusal(&node);
}

#[test]
fn running_agent_that_is_forgotten_twice_uses_its_join_token_once() {
    let site = Site::new();
    let s1 = site.found("s1");
    let join_token = s1.join_token(&["-uses=3"]);
    let c1 = site.machine("c1");
    let c1 = c1.start_by(bare_agent(&c1, &join_token), &s1.token);
    c1.run(&["ready", "-wait=2m"]).success();

    // A paused agent looks like one whose gossip is blocked.
    for expected in ["enrolled again with the join token", "already enrolled again within the last hour"] {
        wait_for_member(&s1, "c1", "alive");
        c1.agent.signal(Signal::STOP);
        wait_for_member(&s1, "c1", "failed");
        s1.run(&["force-leave", "-prune", "c1"]).success();
        until("the record is gone", || {
            (!s1.run(&["join-token", "machines"]).success().contains("\nc1 ")).then_some(())
        });
        c1.agent.signal(Signal::CONT);
        wait_for_log(&c1, expected);
    }
}

fn authorities(machine: &Machine) -> Vec<Vec<u8>> {
    Folder::new(&machine.data_dir()).load().unwrap().unwrap().authorities
}

/// Makes a stopped machine remember the address of `server` as one of its own servers.
fn remember(machine: &Machine, server: &Node) {
    let folder = Folder::new(&machine.data_dir());
    let mut credentials = folder.load().unwrap().unwrap();
    credentials.servers.push((server.machine.ip, 8300).into());
    folder.save(&credentials).unwrap();
}

/// Makes a stopped machine remember only the address of `server`, as if a cluster had been rebuilt there.
fn remember_only(machine: &Machine, server: &Node) {
    let folder = Folder::new(&machine.data_dir());
    let mut credentials = folder.load().unwrap().unwrap();
    credentials.servers = vec![(server.machine.ip, 8300).into()];
    credentials.gossip_addresses = vec![(server.machine.ip, 8301).into()];
    folder.save(&credentials).unwrap();
}

#[test]
fn foreign_join_token_moves_no_server_with_a_log() {
    let site = Site::new();
    let [s1, other] = ["s1", "other"].map(|name| site.found(name));
    let join_token = other.join_token(&["-server"]);
    let token = s1.token.clone();
    let s1 = kill(s1);
    let before = authorities(&s1);

    let objection = "run `lictor enroll`, which sets the log aside";
    let node = start_until_printed(objection, || s1.start_by(bare_agent(&s1, &join_token), &token));
    wait_for_write(&node);
    drop(node);
    assert_eq!(authorities(&s1), before);
    assert_eq!(Folder::new(&s1.data_dir()).ca_keys().unwrap()[0].certificate, before[0]);

    fs::remove_dir_all(s1.data_dir().join("identity")).unwrap();
    let mut refused = Process::run(bare_agent(&s1, &join_token));
    refused.wait_for_output("has a raft log, but no identity");
    assert!(!refused.wait().success());
}

#[test]
fn foreign_join_token_moves_a_server_without_a_log_which_keeps_its_ca_key() {
    let site = Site::new();
    let [s1, other] = ["s1", "other"].map(|name| site.found(name));
    let (_, original) = Folder::new(&s1.machine.data_dir()).ca_key_files(&authorities(&s1.machine)[0]);
    let key = fs::read(original).unwrap();

    // Each attempt needs a new machine, because a server that has run may have a log.
    let node = start_until_printed("Enrolled s2 as a server", || {
        let s2 = site.machine("s2");
        s2.enroll(&s1.join_token(&["-server"]), &[]).success();
        remember_only(&s2, &other);
        s2.start_by(bare_agent(&s2, &other.join_token(&["-server"])), &other.token)
    });
    let s2 = kill(node);
    let (_, key_file) = Folder::new(&s2.data_dir()).ca_key_files(&authorities(&s1.machine)[0]);
    assert_eq!(authorities(&s2), authorities(&other.machine));
    assert!(!key_file.exists());
    assert_eq!(fs::read(s2.data_dir().join("identity/former").join(key_file.file_name().unwrap())).unwrap(), key);
}

#[test]
fn foreign_join_token_moves_no_client_agent_whose_servers_are_only_down() {
    let site = Site::new();
    let [s1, other] = ["s1", "other"].map(|name| site.found(name));
    let c1 = site.machine("c1");
    c1.enroll(&s1.join_token(&[]), &[]).success();
    let join_token = other.join_token(&[]);
    let s1 = kill(s1);

    let start = || c1.start_by(bare_agent(&c1, &join_token), &other.token);
    let node = start_until_printed("own servers may only be down", start);
    wait_for_log(&node, "cannot renew the credentials, and will retry");
    drop(node);
    assert_eq!(authorities(&c1), authorities(&s1));

    // One reused address is no majority.
    remember(&c1, &other);
    let node = start();
    wait_for_log(&node, "Enrolling with the join token has failed: the join token pins a CA");
    let reason = node.run(&["ready"]).failure();
    assert!(!reason.contains("enroll again"), "{reason}");
    drop(node);
    assert_eq!(authorities(&c1), authorities(&s1));

    // A cluster that was rebuilt at the known addresses takes the agent over.
    remember_only(&c1, &other);
    wait_for_write(&start());
}

#[test]
fn foreign_ca_at_a_remembered_address_does_not_stop_expired_servers() {
    let site = Site::new();
    let servers = three_servers(&site);
    let other = site.found("other");
    let token = servers[0].token.clone();
    let machines = servers.map(kill);
    for machine in &machines {
        expire(machine, &machines[0]);
        remember(machine, &other);
    }

    let before = authorities(&machines[0]);
    let first = machines[0].start_by(bare_agent(&machines[0], &other.join_token(&["-server"])), &token);
    first.agent.wait_for_output("has signed a short-lived certificate");
    wait_for_log(&first, "Enrolling with the join token has failed: the join token pins a CA");
    let _others = [1, 2].map(|index| start_again(&machines[index], &token));
    wait_for_write(&first);
    machines.iter().for_each(wait_for_full_lifetime);
    assert_eq!(authorities(&machines[0]), before);
}

#[test]
fn foreign_ca_is_required_to_rebuild_a_cluster() {
    let site = Site::new();
    let lost = site.found("s1");
    lost.run(&["snapshot", "save", "backup.snap"]).success();
    let (ca_file, key_file) = Folder::new(&lost.machine.data_dir()).ca_key_files(&authorities(&lost.machine)[0]);

    let snapshot = format!("-snapshot={}/backup.snap", lost.machine.root.display());
    let ca_file = format!("-ca-file={}", ca_file.display());
    let key_file = format!("-ca-key-file={}", key_file.display());
    let machine = site.machine("s2");
    let error = machine.init(&[&snapshot, &ca_file, &key_file]).failure();
    assert!(error.contains("already trusts this CA"), "{error}");
    assert!(machine.files().is_empty(), "{:?}", machine.files());
}

#[test]
fn deleted_agent_token_is_replaced_without_a_restart() {
    let site = Site::new();
    let s1 = site.found("s1");
    let agent_token = || Folder::new(&s1.machine.data_dir()).load().unwrap().unwrap().agent_token;
    let read_self = |secret: &str| s1.agent.get(&format!("/v1/acl/token/self?token={secret}"));
    let accessor = read_self(&agent_token()).json()["AccessorID"].as_str().unwrap().to_owned();
    assert_eq!(s1.ask("DELETE", &format!("/v1/acl/token/{accessor}"), "").status, 200);

    until("the agent has a valid token", || (read_self(&agent_token()).status == 200).then_some(()));
}
