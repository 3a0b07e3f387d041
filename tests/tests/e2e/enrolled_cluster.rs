//! Takes an enrolled cluster from `lictor init` through the replacement of its first server and of its CA, and checks
//! where its secrets end up.

use std::collections::BTreeSet;
use std::fs;
use std::io::Read as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::read::GzDecoder;
use lictor_tests::agent::Signal;
use lictor_tests::client::Client;
use lictor_tests::enrolled::{Machine, Node, Outcome, Site, files_below};
use lictor_tests::load::Load;
use lictor_tests::{require_program, until};
use serde_json::{Value, json};

/// The DER that precedes the 32 secret bytes of a P-256 private key.
const SCALAR_PREFIX: [u8; 5] = [0x02, 0x01, 0x01, 0x04, 0x20];

fn contains(haystack: &[u8], needle: &[u8]) -> bool {
    haystack.windows(needle.len()).any(|window| window == needle)
}

/// Returns the DER of the first block in a PEM file.
fn der(file: &Path) -> Vec<u8> {
    let pem = fs::read_to_string(file).unwrap();
    let body: String = pem.lines().skip(1).take_while(|line| !line.starts_with("-----")).collect();
    STANDARD.decode(body).unwrap()
}

/// Secrets in every encoding in which they could leak, each with a description.
#[derive(Default)]
struct Secrets(BTreeSet<(String, Vec<u8>)>);

impl Secrets {
    fn add_text(&mut self, what: &str, text: &str) {
        assert!(text.len() >= 16, "{what} is too short to be a secret");
        self.0.insert((what.to_owned(), text.into()));
    }

    fn add_bytes(&mut self, what: &str, bytes: &[u8]) {
        self.0.insert((what.to_owned(), bytes.to_vec()));
        self.add_text(what, &bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>());
        self.add_text(what, format!("{bytes:?}").trim_matches(['[', ']']));
    }

    fn add_private_key(&mut self, file: &Path) {
        let what = file.display().to_string();
        let key = der(file);
        let start = key.windows(SCALAR_PREFIX.len()).position(|window| window == SCALAR_PREFIX).expect("a P-256 key");
        self.add_bytes(&what, &key[start + SCALAR_PREFIX.len()..][..32]);
        // The second line of the body holds most of the secret bytes.
        self.add_text(&what, fs::read_to_string(file).unwrap().lines().nth(2).unwrap());
    }

    #[track_caller]
    fn assert_absent(&self, place: &str, content: &[u8]) {
        // One pass for each secret would be too slow in a debug build.
        let mut by_start = vec![Vec::new(); 1 << 16];
        let start = |bytes: &[u8]| usize::from(u16::from_be_bytes([bytes[0], bytes[1]]));
        self.0.iter().for_each(|secret| by_start[start(&secret.1)].push(secret));
        for (at, pair) in content.windows(2).enumerate() {
            for (what, secret) in &by_start[start(pair)] {
                assert!(!content[at..].starts_with(secret), "{place} contains {what}");
            }
        }
    }
}

/// Collects the cluster's secrets, and everything that must not contain them.
#[derive(Default)]
struct Inspector {
    /// The secrets that must not enter the replicated state either: private keys and join tokens.
    unreplicated: Secrets,
    others: Secrets,
    /// The description and content of each output.
    outputs: Vec<(String, Vec<u8>)>,
    /// The description and content of each raft file and snapshot.
    replicated: Vec<(String, Vec<u8>)>,
    ca_certificates: BTreeSet<Vec<u8>>,
}

impl Inspector {
    fn add_join_token(&mut self, text: &str) {
        self.unreplicated.add_text("a join token", text);
        let token = lictor_core::enrollment::JoinToken::parse(text).unwrap();
        self.unreplicated.add_bytes("a join token's secret", &token.secret.0);
    }

    fn add_output(&mut self, place: &str, content: impl Into<Vec<u8>>) {
        self.outputs.push((place.to_owned(), content.into()));
    }

    /// Reads a running agent's current secrets and outputs.
    fn visit(&mut self, node: &Node) {
        let Machine { name, root, .. } = &node.machine;
        let identity = node.machine.data_dir().join("identity");
        let credentials: Value = serde_json::from_slice(&fs::read(identity.join("credentials.json")).unwrap()).unwrap();
        for token in ["agent_token", "dns_token"] {
            self.others.add_text(&format!("the {token} of {name}"), credentials[token].as_str().unwrap());
        }
        let keys = files_below(&identity).into_iter().filter(|file| file.to_string_lossy().ends_with("key.pem"));
        let keys: Vec<_> = keys.collect();
        assert_eq!(keys.len() > 1, name.starts_with('s'), "exactly the servers hold a CA's key: {keys:?}");
        keys.iter().for_each(|file| self.unreplicated.add_private_key(file));
        self.ca_certificates.insert(der(&identity.join("ca.pem")));

        self.add_output(&format!("the log of {name}"), node.agent.output());
        self.add_output(&format!("the audit log of {name}"), fs::read(root.join("audit.json")).unwrap());
        let shown = node.ask("GET", "/v1/agent/self", "");
        assert_eq!(shown.status, 200);
        self.add_output(&format!("/v1/agent/self of {name}"), shown.body);
        let process = fs::read(format!("/proc/{}/cmdline", node.agent.id())).unwrap();
        assert!(contains(&process, b"agent"));
        self.add_output(&format!("the command line of {name}"), process);
        for file in files_below(&node.machine.config_dir()) {
            self.add_output(&file.display().to_string(), fs::read(&file).unwrap());
        }
        for file in files_below(&node.machine.data_dir().join("raft")) {
            // The server may just have deleted an old file.
            self.replicated.push((file.display().to_string(), fs::read(&file).unwrap_or_default()));
        }
    }

    /// Reads the gossip keys and a snapshot.
    fn visit_cluster(&mut self, node: &Node) {
        let keyrings = node.ask("GET", "/v1/operator/keyring", "").json();
        for key in keyrings[0]["Keys"].as_object().unwrap().keys() {
            self.unreplicated.add_text("the gossip key", key);
            self.unreplicated.add_bytes("the gossip key", &STANDARD.decode(key).unwrap());
        }
        let mut archive = Vec::new();
        GzDecoder::new(&node.ask("GET", "/v1/snapshot", "").body[..]).read_to_end(&mut archive).unwrap();
        self.replicated.push(("the snapshot".to_owned(), archive));
    }

    fn assert_nothing_leaked(&self) {
        for (place, content) in &self.outputs {
            self.others.assert_absent(place, content);
            self.unreplicated.assert_absent(place, content);
        }
        for (place, content) in &self.replicated {
            self.unreplicated.assert_absent(place, content);
        }
        // A key would be stored as its certificate is, so this proves that the search can see through the encoding.
        for kind in ["/raft/", "the snapshot"] {
            for certificate in &self.ca_certificates {
                let mut files = self.replicated.iter().filter(|(place, _)| place.contains(kind));
                assert!(files.any(|(_, content)| contains(content, certificate)), "{kind} lacks a CA's certificate");
            }
        }
    }
}

/// Returns the command that starts a machine's agent with the most detailed logs.
fn verbose(machine: &Machine) -> Command {
    let audit = format!(
        r#"-hcl=audit {{ enabled = true  sink "file" {{ path = "{}" }} }}"#,
        machine.root.join("audit.json").display()
    );
    let mut command = machine.agent_command();
    command.args(["-log-level=trace", &audit]);
    command
}

fn start(machine: &Machine, token: &str) -> Node {
    let node = machine.start_by(verbose(machine), token);
    node.run(&["ready", "-wait=1m"]).success();
    node
}

/// Creates three servers and two client agents, with nothing but `init`, `join-token create` and `enroll`.
fn secure(site: &Site, inspector: &mut Inspector) -> [Node; 5] {
    let first = site.machine("s1");
    let mut commands = vec![first.init(&[])];
    let token = first.management_token();
    let mut nodes = vec![start(&first, &token)];
    for (options, names) in [(&["-server", "-uses=2"][..], ["s2", "s3"]), (&["-uses=2"][..], ["c1", "c2"])] {
        let mut created = nodes[0].run(&[&["join-token", "create"], options].concat());
        let join_token = std::mem::take(&mut created.stdout);
        commands.push(created);
        inspector.add_join_token(join_token.trim());
        for machine in names.map(|name| site.machine(name)) {
            commands.push(machine.enroll(&join_token, &[]));
            assert!(commands.iter().all(|command| command.is_success), "{commands:#?}");
            nodes.push(start(&machine, &token));
        }
    }
    assert!(commands.len() <= 8);
    inspector.others.add_text("the management token", &token);
    for command in commands {
        inspector.add_output("a command's output", command.stdout + &command.stderr);
    }
    nodes.try_into().unwrap()
}

fn assert_guards_are_closed(node: &Node) {
    assert_eq!(node.agent.ask("PUT", "/v1/kv/open", b"1").status, 403);
    assert_eq!(node.agent.get("/v1/catalog/services").text(), "{}");
    assert_ne!(node.agent.ask("PUT", "/v1/acl/bootstrap", b"").status, 200);
    assert!(node.agent.output().contains("Gossip encrypt: true, RPC-TLS: true"));
}

fn wait_for_dns(asked: &Node, instance: &Node) {
    until(&format!("{} resolves the service", asked.machine.name), || {
        let server = format!("@{}", asked.machine.ip);
        let answer = Command::new("dig").args([&server, "-p", "8600", "+short", "web.service.consul"]).output();
        (answer.unwrap().stdout.trim_ascii() == instance.machine.ip.to_string().as_bytes()).then_some(())
    });
}

/// Stops an agent and starts it again, so that all its connections need new handshakes.
fn restart(node: Node, inspector: &mut Inspector) -> Node {
    inspector.visit(&node);
    node.agent.end(Signal::TERM);
    start(&node.machine, &node.token)
}

#[test]
#[ignore = "slow"]
fn cluster_is_secured_and_outlives_its_first_server_and_ca_without_a_failed_write_or_a_leak() {
    if !require_program("dig") {
        return;
    }
    let site = Site::new();
    let mut inspector = Inspector::default();
    let [s1, s2, s3, c1, c2] = secure(&site, &mut inspector);
    s1.run(&["operator", "autopilot", "set-config", "-server-stabilization-time=1s"]).success();
    s1.wait_for_voters(&["s1", "s2", "s3"]);
    let load = Load::by(Client::with_token(&c1.agent, &c1.token, &Arc::default()), "load");

    let service = json!({ "Name": "web", "Port": 80 }).to_string();
    assert_eq!(c2.ask("PUT", "/v1/agent/service/register", &service).status, 200);
    for node in [&s1, &s2, &s3, &c1, &c2] {
        wait_for_dns(node, &c2);
        assert_guards_are_closed(node);
        inspector.visit(node);
    }
    inspector.visit_cluster(&c1);
    let first_ca = der(&c1.machine.data_dir().join("identity/ca.pem"));

    // The replacement enrolls from its environment, as a container does.
    let join_token = c1.join_token(&["-server"]);
    inspector.add_join_token(&join_token);
    let machine = site.machine("s4");
    fs::create_dir(machine.config_dir()).unwrap();
    let mut command = verbose(&machine);
    command.args(machine.options()).arg("-server").env("LICTOR_JOIN_TOKEN", &join_token);
    let s4 = machine.start_by(command, &s1.token);
    c1.wait_for_voters(&["s1", "s2", "s3", "s4"]);
    inspector.visit(&s1);
    s1.run(&["leave"]).success();
    s1.agent.wait();
    c1.wait_for_voters(&["s2", "s3", "s4"]);

    let rotated = s3.run(&["tls", "rotate-ca"]).success();
    assert!(rotated.contains("The CA has been replaced."), "{rotated}");
    inspector.add_output("the output of rotate-ca", rotated);
    inspector.add_output("the output of tls status", c1.run(&["tls", "status"]).success());
    for node in [&s2, &s3, &s4, &c1, &c2] {
        let trusted = node.machine.data_dir().join("identity/ca.pem");
        assert_eq!(fs::read_to_string(&trusted).unwrap().matches("BEGIN CERTIFICATE").count(), 1);
        assert_ne!(der(&trusted), first_ca);
    }

    // Neither the first server nor the first CA is needed to restart or to enroll.
    let s2 = restart(s2, &mut inspector);
    let c2 = restart(c2, &mut inspector);
    let join_token = c1.join_token(&[]);
    inspector.add_join_token(&join_token);
    let machine = site.machine("c3");
    machine.enroll(&join_token, &[]).success();
    let c3 = start(&machine, &c1.token);
    for node in [&s2, &s3, &s4, &c1, &c2, &c3] {
        wait_for_dns(node, &c2);
    }

    let (written, client) = load.stop_client();
    assert_eq!(written.refused, 0, "{:?}", client.errors());
    assert!(written.acknowledged.len() > 10, "{written:?}");
    let keys = c3.ask("GET", "/v1/kv/load/?keys&consistent", "").json();
    assert_eq!(keys.as_array().unwrap().len(), written.acknowledged.len());

    for node in [&s2, &s3, &s4, &c1, &c2, &c3] {
        inspector.visit(node);
    }
    inspector.visit_cluster(&c3);
    inspector.assert_nothing_leaked();
}

#[test]
fn enrolled_server_bootstraps_only_from_a_snapshot_whose_ca_it_can_sign_with() {
    let site = Site::new();
    let server = site.found("s1");
    server.run(&["snapshot", "save", "old.snap"]).success();
    server.run(&["tls", "rotate-ca"]).success();
    server.run(&["snapshot", "save", "new.snap"]).success();
    let Node { agent, machine, .. } = server;
    agent.end(Signal::TERM);

    let bootstrap = |directory: &str, file: &str| {
        Outcome::from_command(&mut machine.command(&["snapshot", "bootstrap", "-data-dir", directory, file]), "")
    };
    let rebuilt = machine.root.join("rebuilt");
    fs::create_dir(&rebuilt).unwrap();
    fs::rename(machine.data_dir().join("identity"), rebuilt.join("identity")).unwrap();
    let before = files_below(&rebuilt);
    let refusal = bootstrap("rebuilt", "old.snap").failure();
    assert!(refusal.contains("lictor init -snapshot"), "{refusal}");
    assert_eq!(files_below(&rebuilt), before);
    bootstrap("rebuilt", "new.snap").success();

    for key in before.iter().filter(|file| file.to_string_lossy().ends_with("-key.pem")) {
        fs::remove_file(key).unwrap();
    }
    assert!(bootstrap("rebuilt", "new.snap").failure().contains("lacks its key"));

    let plain = bootstrap("plain", "old.snap");
    assert!(plain.is_success && plain.stderr.contains("this server has no identity"), "{plain:?}");
}
