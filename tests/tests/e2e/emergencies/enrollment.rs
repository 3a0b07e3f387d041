//! Runs the procedures of `docs/guide/enrollment.md` as the page gives them, on a cluster that the last section of
//! `docs/guide/first-cluster.md` has set up. The tests themselves do only what a page says in prose.

use std::fs;
use std::net::{Ipv4Addr, TcpListener};

use lictor_tests::require_program;
use serde_json::Value;
use tempfile::TempDir;

use super::machine::Machine;
use super::{blocks, guide};
use crate::page::Step;

const PAGE: &str = "enrollment.md";

const NAMES: [&str; 7] = ["s1", "s2", "s3", "web1", "web2", "new1", "far1"];
const FIRST: usize = 0;
const LAST_SERVER: usize = 2;
const WEB1: usize = 3;
const WEB2: usize = 4;
const NEW: usize = 5;
const FAR: usize = 6;

const CERTIFICATE: [&str; 2] = ["dc2-server-consul-0.pem", "dc2-server-consul-0-key.pem"];
const HEALTHY: &str = "dc1: HEALTHY. All 3 servers are healthy.";

/// Machines with the package installed.
struct Fleet {
    // Declared first, so that the agents stop before their directory and addresses are released.
    machines: Vec<Machine>,
    /// The machine that a thief has, on which no step runs.
    stolen: Option<usize>,
    _directory: TempDir,
    /// A port from which the machines' loopback addresses are derived, so that the default ports are free on them.
    _held: TcpListener,
}

impl Fleet {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let held = TcpListener::bind("127.0.0.1:0").unwrap();
        let [high, low] = held.local_addr().unwrap().port().to_be_bytes();
        let machines = NAMES.iter().zip(1..).map(|(name, number)| {
            Machine::with_package(directory.path().join(name), name, Ipv4Addr::new(127, high, low, number))
        });
        Self { machines: machines.collect(), stolen: None, _directory: directory, _held: held }
    }

    /// Sets up three servers and two client agents, and gives them an application.
    fn start() -> Self {
        let [set_up] = blocks("first-cluster.md", "## On real machines");
        let mut fleet = Self::new();
        fleet.follow(&set_up);
        fleet.add_application();
        fleet
    }

    fn add_application(&mut self) {
        for machine in &mut self.machines {
            machine.must("export CONSUL_HTTP_TOKEN_FILE=$PWD/management.token");
        }
        let client = &mut self.machines[WEB1];
        client.must("lictor ready -wait=2m");
        client.must(r#"lictor acl policy create -name=app -rules='key_prefix "app/" { policy = "write" }'"#);
        client.must("lictor acl token create -policy-name=app -format=json | jq -r .SecretID > app.token");
        client.must("lictor kv put app/color blue && lictor services register -name=web");
        self.share_files(WEB1);
        self.assert_serves(&[WEB1, WEB2]);
    }

    /// Runs a block of the manual. Each machine finishes a step before the next machine begins.
    fn follow(&mut self, block: &[Step]) {
        for step in block {
            let machines = match step.machines.as_str() {
                "a server" | "the first server" => FIRST..=FIRST,
                "every other server" => FIRST + 1..=LAST_SERVER,
                "every remaining server" => FIRST..=LAST_SERVER,
                "every client agent" => WEB1..=WEB2,
                "the forgotten machine" => WEB2..=WEB2,
                "a new machine" => NEW..=NEW,
                place => panic!("unknown machines: {place}"),
            };
            let stolen = self.stolen;
            for machine in machines.filter(|machine| Some(*machine) != stolen) {
                for (command, output) in &step.commands {
                    match command.strip_suffix(" &") {
                        Some(agent) => self.machines[machine].start_in_background(agent),
                        None => self.machines[machine].follow(command, output),
                    }
                }
                self.share_files(machine);
            }
        }
    }

    /// Copies a machine's tokens and snapshots to all machines that the operator still has.
    fn share_files(&self, from: usize) {
        for file in fs::read_dir(self.machines[from].path("")).unwrap().map(|entry| entry.unwrap().path()) {
            let name = file.file_name().unwrap().to_str().unwrap();
            if file.extension().is_some_and(|extension| extension == "token" || extension == "snap") {
                for to in (0..NAMES.len()).filter(|to| *to != from && Some(*to) != self.stolen) {
                    fs::copy(&file, self.machines[to].path(name)).unwrap();
                }
            }
        }
    }

    /// Asserts that three servers vote, and that the application's key and service are available on `clients`.
    fn assert_serves(&mut self, clients: &[usize]) {
        self.machines[FIRST].retry(&format!("lictor status | grep '{HEALTHY}'"));
        let instance = self.machines[WEB1].address().ip();
        for client in clients {
            let machine = &mut self.machines[*client];
            machine.follow("lictor kv get -token-file=app.token app/color", "blue");
            let dns = machine.address().ip();
            machine.retry(&format!("dig @{dns} -p 8600 +short web.service.consul | grep -x {instance}"));
        }
    }

    fn credential(&self, machine: usize, name: &str) -> String {
        let file = fs::read(self.machines[machine].path("var/lib/lictor/identity/credentials.json")).unwrap();
        serde_json::from_slice::<Value>(&file).unwrap()[name].as_str().unwrap().to_owned()
    }

    /// Takes a machine off the network, and waits until the cluster has noticed.
    fn steal(&mut self, machine: usize) {
        self.stolen = Some(machine);
        self.machines[machine].output("kill -KILL $agent; wait $agent");
        self.machines[FIRST].retry(&format!("lictor members | grep '^{} .*failed'", NAMES[machine]));
    }

    fn assert_is_deleted(&mut self, token: &str) {
        let read = format!("env -u CONSUL_HTTP_TOKEN_FILE lictor acl token read -self -token={token}");
        self.machines[FIRST].retry(&format!("{read} 2>&1 | grep 'ACL not found'"));
    }

    /// Starts the stolen machine again, and asserts that the cluster accepts none of its credentials.
    fn assert_shut_out(&mut self) {
        let stolen = self.stolen.unwrap();
        for token in ["agent_token", "dns_token"].map(|name| self.credential(stolen, name)) {
            self.assert_is_deleted(&token);
        }
        let key = self.machines[stolen].output("jq -r '.[0]' var/lib/lictor/serf/local.keyring");
        let keys = self.machines[FIRST].output("lictor keyring -list");
        assert!(keys.contains("(LAN)") && key.ends_with('=') && !keys.contains(&key), "{key}: {keys}");

        self.machines[stolen].must(": > agent.log && systemctl start lictor");
        self.machines[stolen].retry("grep -i 'enroll again' agent.log");
        let members = self.machines[FIRST].output("lictor members -status=alive");
        assert!(members.contains("web1 ") && !members.contains(&format!("{} ", NAMES[stolen])), "{members}");
    }
}

fn has_programs() -> bool {
    ["dig", "jq"].into_iter().all(require_program)
}

#[test]
fn machines_enroll_by_themselves_enroll_again_and_outlast_a_restore_and_a_rotation() {
    if !has_programs() {
        return;
    }
    let [autoscale] = blocks(PAGE, "## Containers and autoscaling");
    let [inspect] = blocks(PAGE, "## Renewal");
    let [enroll_again] = blocks(PAGE, "### Enrolling again");
    let [rotate] = blocks(PAGE, "## Rotating the CA");
    let [restore] = blocks(PAGE, "## After a restore");
    let mut fleet = Fleet::start();
    fleet.follow(&inspect);

    // The snapshot is older than the new machine, and than the second identity of web2.
    fleet.machines[FIRST].must("lictor snapshot save backup.snap");
    fleet.follow(&autoscale);
    fleet.machines[WEB2].must("lictor services register -name=kept && systemctl stop lictor");
    fleet.machines[FIRST].retry("lictor members | grep '^web2 .*left'");
    fleet.machines[FIRST].must("lictor force-leave -prune web2");
    fleet.machines[WEB2].must("systemctl start lictor");
    fleet.machines[WEB2].retry("grep -i 'enroll again' agent.log");
    fleet.follow(&enroll_again);
    fleet.assert_serves(&[WEB2, NEW]);

    fleet.follow(&restore);
    fleet.machines[FIRST].follow("lictor join-token list -format=json | jq length", "1");
    for (machine, node) in [(WEB2, "web2"), (NEW, "new1")] {
        let own_token = "$(jq -r .agent_token var/lib/lictor/identity/credentials.json)";
        let read = format!("unset CONSUL_HTTP_TOKEN_FILE; lictor acl token read -self -token={own_token}");
        fleet.machines[machine].retry(&format!("({read}) | grep {node}"));
    }
    fleet.machines[FIRST].retry("lictor catalog services | grep -x kept");

    fleet.follow(&rotate);
    fleet.machines[FIRST].follow("lictor join-token list -format=json | jq length", "0");
    // The join token in the new machine's environment is invalid, which must not matter.
    fleet.machines[NEW].must("systemctl stop lictor");
    fleet.follow(&autoscale[1..]);
    fleet.assert_serves(&[WEB1, WEB2, NEW]);
}

#[test]
#[ignore = "slow"]
fn stolen_client_agent_is_shut_out_and_lost_servers_are_rebuilt() {
    if !has_programs() {
        return;
    }
    let [shut_out, _, _] = blocks(PAGE, "## A stolen machine");
    let [rebuild] = blocks(PAGE, "## Losing all servers");
    let mut fleet = Fleet::start();
    fleet.machines[FIRST].must("lictor join-token create -uses=100 > group.token");
    fleet.steal(WEB2);
    // The rotation would delete the join tokens too, but the thief could enroll until then.
    fleet.machines[FIRST].must(&shut_out[0].commands[0].0);
    fleet.machines[FIRST].follow("lictor join-token list -format=json | jq length", "0");
    fleet.follow(&shut_out);
    fleet.assert_serves(&[WEB1]);
    fleet.assert_shut_out();

    fleet.machines[FIRST].must("lictor snapshot save backup.snap");
    fleet.machines[..=LAST_SERVER].iter_mut().for_each(Machine::lose_data);
    fleet.follow(&rebuild);
    fleet.assert_serves(&[WEB1]);
}

#[test]
fn stolen_server_is_shut_out() {
    if !has_programs() {
        return;
    }
    let [_, empty_servers, delete_tokens] = blocks(PAGE, "## A stolen machine");
    let [rebuild] = blocks(PAGE, "## Losing all servers");
    let mut fleet = Fleet::start();
    let mut known_to_thief = vec![fleet.credential(WEB1, "agent_token")];
    known_to_thief
        .extend(["management.token", "app.token"].map(|file| fleet.machines[FIRST].output(&format!("cat {file}"))));
    fleet.steal(LAST_SERVER);
    fleet.follow(&empty_servers);
    fleet.follow(&rebuild);
    fleet.machines[NEW].must("lictor enroll -token-file=server.token && systemctl start lictor");
    fleet.assert_serves(&[WEB1, WEB2]);
    fleet.follow(&delete_tokens);
    fleet.assert_shut_out();
    known_to_thief.iter().for_each(|token| fleet.assert_is_deleted(token));
    fleet.machines[WEB1].follow("lictor kv get app/color", "blue");
}

#[test]
fn own_ca_serves_two_datacenters() {
    if !has_programs() {
        return;
    }
    let [mut set_up] = blocks("first-cluster.md", "## On real machines");
    let [init] = blocks(PAGE, "## Your own CA");
    let [issue] = blocks(PAGE, "## A second datacenter");
    let mut fleet = Fleet::new();
    let first = &mut fleet.machines[FIRST];
    first.must("lictor tls ca create && mv consul-agent-ca.pem ca.pem && mv consul-agent-ca-key.pem ca-key.pem");
    fleet.follow(&init);
    assert_eq!(set_up[0].commands.remove(0).0, "lictor init");
    fleet.follow(&set_up);
    fleet.add_application();
    let trusted = fs::read(fleet.machines[WEB1].path("var/lib/lictor/identity/ca.pem")).unwrap();
    assert_eq!(trusted, fs::read(fleet.machines[FIRST].path("ca.pem")).unwrap());

    let page = guide(PAGE);
    let (config, _) = page.split_once("```hcl\n").unwrap().1.split_once("```").unwrap();
    let config = config.replace("/etc/", "etc/").replace("10.1.0.1", &fleet.machines[FIRST].address().ip().to_string());
    fs::write(fleet.machines[FAR].path("etc/lictor/dc2.hcl"), config).unwrap();
    fleet.follow(&issue);
    install(&fleet, &["ca.pem", "secrets.hcl", "token.json"]);
    install(&fleet, &CERTIFICATE);
    fleet.machines[FAR].must("systemctl start lictor");
    assert_datacenters_are_connected(&mut fleet);

    let refusal = fleet.machines[FIRST].output("lictor tls rotate-ca || echo refused");
    assert!(refusal.contains("the datacenter dc2") && refusal.ends_with("refused"), "{refusal}");
    let (new_ca, _) = refusal.split_once("The new CA is ").unwrap().1.split_once(".pem").unwrap();
    let copy_trusted = "cp var/lib/lictor/identity/ca.pem .";
    let issue_again = format!(
        "lictor tls cert create -server -dc=dc2 -ca=var/lib/lictor/{new_ca}.pem -key=var/lib/lictor/{new_ca}-key.pem"
    );
    let finish = format!("lictor tls rotate-ca -force && {copy_trusted}");
    for (command, files) in [(copy_trusted, &["ca.pem"][..]), (&issue_again, &CERTIFICATE), (&finish, &["ca.pem"])] {
        fleet.machines[FIRST].must(command);
        install(&fleet, files);
        fleet.machines[FAR].must("lictor reload");
        assert_datacenters_are_connected(&mut fleet);
    }
    // Open connections would hide a certificate that is not trusted.
    fleet.machines[FAR].must("systemctl restart lictor");
    assert_datacenters_are_connected(&mut fleet);
}

/// Moves files from the first server to the configuration directory in the second datacenter.
fn install(fleet: &Fleet, files: &[&str]) {
    for file in files {
        fs::rename(fleet.machines[FIRST].path(file), fleet.machines[FAR].path("etc/lictor").join(file)).unwrap();
    }
}

fn assert_datacenters_are_connected(fleet: &mut Fleet) {
    fleet.machines[FAR].follow("lictor kv get -token-file=app.token -datacenter=dc1 app/color", "blue");
    fleet.machines[WEB1].retry("lictor kv put -token-file=app.token -datacenter=dc2 app/color green");
}
