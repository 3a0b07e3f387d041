//! The installation that the manual's procedures show. Each datacenter has three servers and a client agent. ACLs deny
//! by default, and both the gossip key and the agents' tokens exist only in the data directories.

use std::fs;
use std::net::TcpListener;
use std::ops::Range;
use std::path::Path;

use lictor_tests::{Answer, until};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::machine::Machine;
use crate::acl::ROOT;
use crate::page::Step;

const NAMES: [&str; 4] = ["s1", "s2", "s3", "web1"];
pub(super) const SERVERS: Range<usize> = 0..3;
pub(super) const CLIENT: usize = 3;
pub(super) const PRIMARY: usize = 0;
pub(super) const SECONDARY: usize = 1;

const CONFIGURED_KEY: &str = "pUqJrVyVRj5jsiYEkM/tFQ==";
const ROTATED_KEY: &str = "HS5lJ+XuTlYKWaeGYyG+/A==";
/// The application's token, which only the cluster's state contains.
const APP_TOKEN: &str = "0b7c1f0e-52d5-4a53-9d5e-6f3a8c21b7aa";
/// The datacenter ID that the pages show.
const SHOWN_ID: &str = "47f9552f-3837-4775-8720-82689d563411";

pub(super) struct Datacenter {
    pub(super) machines: Vec<Machine>,
    name: String,
    /// The machines' addresses without their last digit.
    network: String,
    id: String,
}

pub(super) struct Site {
    // Declared first, so that the agents stop before their directory and addresses are released.
    pub(super) datacenters: Vec<Datacenter>,
    /// Further values that the pages show, each with the value of this run.
    pub(super) values: Vec<(&'static str, String)>,
    _directory: TempDir,
    /// A port from which the machines' loopback addresses are derived, so that the default ports are free on them.
    _held: TcpListener,
}

/// Returns the configuration of a machine. `prefix` is the part of the addresses that all datacenters share.
fn config(prefix: &str, datacenter: usize, machine: usize) -> Value {
    let address = |datacenter: usize, machine: usize| format!("{prefix}.{}{}", datacenter + 1, machine + 1);
    let servers = |datacenter| SERVERS.map(|server| address(datacenter, server)).collect::<Vec<_>>();
    let mut config = json!({
        "node_name": NAMES[machine],
        "datacenter": format!("dc{}", datacenter + 1),
        "primary_datacenter": "dc1",
        "data_dir": "var/lib/lictor",
        "bind_addr": address(datacenter, machine),
        "client_addr": address(datacenter, machine),
        "retry_join": servers(datacenter),
        "retry_interval": "1s",
        "encrypt": CONFIGURED_KEY,
        "acl": { "enabled": true, "default_policy": "deny", "enable_token_persistence": true },
        // A restart can be slow on a busy machine.
        "gossip_lan": { "suspicion_mult": 40 },
    });
    if SERVERS.contains(&machine) {
        config["server"] = json!(true);
        config["bootstrap_expect"] = json!(SERVERS.len());
        config["autopilot"] = json!({ "server_stabilization_time": "1s" });
        config["gossip_wan"] = json!({ "gossip_interval": "200ms", "suspicion_mult": 40 });
        if datacenter == PRIMARY {
            config["acl"]["tokens"] = json!({ "initial_management": ROOT });
        } else {
            config["retry_join_wan"] = json!(servers(PRIMARY));
            config["retry_interval_wan"] = json!("1s");
        }
    }
    config
}

impl Site {
    /// Starts `count` datacenters with `binary`. Each has the service `web`, and the value `blue` in `app/color`.
    pub(super) fn start(binary: &Path, count: usize) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let held = TcpListener::bind("127.0.0.1:0").unwrap();
        let [high, low] = held.local_addr().unwrap().port().to_be_bytes();
        let prefix = format!("127.{high}.{low}");
        let boot = |datacenter: usize| {
            let name = format!("dc{}", datacenter + 1);
            let machines = NAMES.iter().enumerate().map(|(machine, node)| {
                Machine::boot(directory.path().join(&name).join(node), binary, &config(&prefix, datacenter, machine))
            });
            let machines = machines.collect();
            Datacenter { machines, name, network: format!("{prefix}.{}", datacenter + 1), id: String::new() }
        };
        let datacenters = (0..count).map(boot).collect();
        let mut site = Self { datacenters, values: Vec::new(), _directory: directory, _held: held };

        for datacenter in 0..count {
            (0..NAMES.len()).for_each(|machine| site.set_tokens(datacenter, machine));
            let id = until("the client agent has the datacenter ID", || {
                let shown = site.client(datacenter).ask("GET", "/v1/agent/self", "").json();
                shown["Stats"]["cluster"]["datacenter_id"].as_str().filter(|id| !id.is_empty()).map(str::to_owned)
            });
            site.datacenters[datacenter].id = id;
        }
        site.rotate_key();
        site.add_application();
        site
    }

    fn set_tokens(&mut self, datacenter: usize, machine: usize) {
        let replicates = datacenter != PRIMARY && SERVERS.contains(&machine);
        let machine = &mut self.datacenters[datacenter].machines[machine];
        machine.must("lictor ready -wait=2m");
        machine.retry("lictor acl set-agent-token agent $AGENT_TOKEN");
        if replicates {
            machine.retry("lictor acl set-agent-token replication $REPLICATION_TOKEN");
        }
    }

    fn rotate_key(&mut self) {
        // The rotation reaches only the agents that have joined.
        let count = |answer: &Answer| answer.json().as_array().map_or(0, Vec::len);
        let servers = SERVERS.len() * self.datacenters.len();
        for server in self.datacenters.iter().flat_map(|datacenter| &datacenter.machines[SERVERS]) {
            server.wait_for("GET", "/v1/agent/members", "", |answer| count(answer) == NAMES.len());
            server.wait_for("GET", "/v1/agent/members?wan=1", "", |answer| count(answer) == servers);
        }
        for (action, key) in [("install", ROTATED_KEY), ("use", ROTATED_KEY), ("remove", CONFIGURED_KEY)] {
            self.client(PRIMARY).retry(&format!("lictor keyring -{action}={key}"));
        }
    }

    fn add_application(&mut self) {
        let client = self.client(PRIMARY);
        client.must(r#"lictor acl policy create -name=app -rules='key_prefix "app/" { policy = "write" }'"#);
        client.must(&format!("lictor acl token create -policy-name=app -secret={APP_TOKEN}"));
        for datacenter in 0..self.datacenters.len() {
            self.client(datacenter).retry("lictor services register -name=web");
            self.set_color(datacenter, "blue");
        }
        self.assert_serves("blue");
    }

    pub(super) fn client(&mut self, datacenter: usize) -> &mut Machine {
        &mut self.datacenters[datacenter].machines[CLIENT]
    }

    /// Writes `app/color` as the application.
    pub(super) fn set_color(&mut self, datacenter: usize, color: &str) {
        self.client(datacenter).retry(&format!("lictor kv put -token={APP_TOKEN} app/color {color}"));
    }

    /// Runs a block of the manual. A step runs in `datacenter`, unless the page says "in each datacenter". Each machine
    /// finishes the step before the next machine begins.
    pub(super) fn follow(&mut self, datacenter: usize, block: &[Step]) {
        for step in block {
            let place = step.machines.trim_end_matches(", one at a time");
            let (place, datacenters) = match place.strip_suffix(" in each datacenter") {
                Some(place) => (place, 0..self.datacenters.len()),
                None => (place, datacenter..datacenter + 1),
            };
            for number in datacenters {
                let machines = match place {
                    "every agent" => 0..NAMES.len(),
                    "every server of a secondary datacenter" if number == PRIMARY => 0..0,
                    "every server" | "every server of a secondary datacenter" => SERVERS,
                    "one server" | "every survivor" => 0..1,
                    "a client agent" | "every client agent" => CLIENT..CLIENT + 1,
                    _ => panic!("unknown machines: {place}"),
                };
                let Datacenter { machines: all, name, network, id } = &mut self.datacenters[number];
                let localize = |text: &str| {
                    let text = text.replace("dc1", name).replace("10.1.0.", network).replace(SHOWN_ID, id);
                    self.values.iter().fold(text, |text, (shown, actual)| text.replace(shown, actual))
                };
                for machine in &mut all[machines] {
                    for (command, output) in &step.commands {
                        machine.follow(&localize(command), &localize(output));
                    }
                }
            }
        }
    }

    /// Installs `binary` on all machines of a datacenter.
    pub(super) fn install(&self, datacenter: usize, binary: &Path) {
        self.datacenters[datacenter].machines.iter().for_each(|machine| machine.install(binary));
    }

    /// Installs `binary` everywhere, and performs a rolling restart.
    pub(super) fn upgrade(&mut self, binary: &Path) {
        for machine in self.datacenters.iter_mut().flat_map(|datacenter| &mut datacenter.machines) {
            machine.install(binary);
            machine.must("systemctl restart lictor && lictor ready -wait=2m");
        }
    }

    /// Copies a file from a datacenter's client agent to its servers.
    pub(super) fn copy_to_servers(&self, datacenter: usize, file: &str) {
        let machines = &self.datacenters[datacenter].machines;
        for server in &machines[SERVERS] {
            fs::copy(machines[CLIENT].path(file), server.path(file)).unwrap();
        }
    }

    /// Starts a machine that has lost its data. It gets the current gossip key without a change of its configuration.
    fn start_empty(&mut self, datacenter: usize, machine: usize) {
        let machine = &mut self.datacenters[datacenter].machines[machine];
        fs::create_dir(machine.path("var/lib/lictor/serf")).unwrap();
        for pool in ["local", "remote"] {
            let keyring = machine.path(&format!("var/lib/lictor/serf/{pool}.keyring"));
            fs::write(keyring, json!([ROTATED_KEY]).to_string()).unwrap();
        }
        machine.must("systemctl start lictor");
    }

    /// Replaces a machine that has lost its data, under the same name and address.
    pub(super) fn replace(&mut self, datacenter: usize, machine: usize) {
        self.start_empty(datacenter, machine);
        self.set_tokens(datacenter, machine);
    }

    /// Asserts that the application reads `color` in every datacenter through every client agent, that its service is
    /// listed, and that ACLs, their replication and the rotated key are in force.
    pub(super) fn assert_serves(&self, color: &str) {
        for Datacenter { machines, .. } in &self.datacenters {
            let client = &machines[CLIENT];
            for Datacenter { name, .. } in &self.datacenters {
                let target = format!("/v1/kv/app/color?raw&dc={name}&token={APP_TOKEN}");
                client.wait_for("GET", &target, "", |answer| answer.text() == color);
            }
            client.wait_for("GET", "/v1/health/service/web?passing", "", |answer| answer.text().contains("web1"));
            until("an anonymous write is denied", || {
                (client.ask("PUT", "/v1/kv/app/color?token=anonymous", "red").status == 403).then_some(())
            });
        }

        let primary = &self.datacenters[PRIMARY].machines[CLIENT];
        primary.wait_for("GET", "/v1/operator/keyring", "", |answer| {
            answer.text().contains(ROTATED_KEY) && !answer.text().contains(CONFIGURED_KEY)
        });
        let Some(secondary) = self.datacenters.get(SECONDARY) else { return };
        let created = until("a token is created", || {
            Some(primary.ask("PUT", "/v1/acl/token", "{}")).filter(|answer| answer.status == 200)
        });
        let index = created.json()["CreateIndex"].as_u64();
        let has_token = |answer: &Answer| answer.json()["ReplicatedIndex"].as_u64() >= index;
        secondary.machines[CLIENT].wait_for("GET", "/v1/acl/replication", "", has_token);
    }

    /// Empties all servers, and asserts that the client agents refuse the clusters that these servers found. This fails
    /// if a procedure has left the datacenter ID in a configuration file.
    pub(super) fn assert_emptied_servers_are_refused(mut self) {
        for datacenter in 0..self.datacenters.len() {
            self.datacenters[datacenter].machines[SERVERS].iter_mut().for_each(Machine::lose_data);
            SERVERS.for_each(|server| self.start_empty(datacenter, server));
        }
        for Datacenter { machines, id, .. } in &mut self.datacenters {
            machines[0].must("lictor ready -wait=2m");
            let refusal = format!("belongs to another cluster .*This agent's cluster has datacenter ID {id}");
            let address = machines[0].address().ip();
            machines[CLIENT].retry(&format!("lictor join {address} 2>&1 | grep \"{refusal}\""));
        }
    }
}
