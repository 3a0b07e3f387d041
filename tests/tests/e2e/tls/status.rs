//! Tests `lictor tls status`, and the warning that a restart would lock an agent out.

use std::fs;
use std::path::PathBuf;

use lictor_tests::agent::Signal;
use lictor_tests::cluster::{client, joining, server_of, wait_for_members, wait_for_voters};
use lictor_tests::enrolled::Site;
use lictor_tests::{Agent, until};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use serde_json::{Value, json};

use super::Authority;
use crate::acl::{ROOT, configured, token};
use crate::audit::wait_for_status;

const CA: &str = "consul-agent-ca.pem";
const SERVER: &str = "dc1-server-consul-0";
const CLIENT: &str = "dc1-client-consul-0";

/// The start of the remedy in every warning of a lockout, on enrolled agents too.
const REMEDY: &str = "Run `lictor tls status`, and ";

/// Creates a CA with a server's and a client agent's certificate.
fn authority() -> Authority {
    let authority = Authority::new();
    authority.run(&["cert", "create", "-server"]);
    authority.run(&["cert", "create", "-client"]);
    authority
}

/// The TLS files of one agent.
struct Files {
    directory: tempfile::TempDir,
    certificate: &'static str,
}

impl Files {
    fn new(certificate: &'static str, issuer: &Authority, trusted: &[&Authority]) -> Self {
        let files = Self { directory: tempfile::tempdir().unwrap(), certificate };
        files.present(issuer);
        files.trust(trusted);
        files
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn present(&self, issuer: &Authority) {
        fs::copy(issuer.path(&format!("{}.pem", self.certificate)), self.path("cert.pem")).unwrap();
        fs::copy(issuer.path(&format!("{}-key.pem", self.certificate)), self.path("key.pem")).unwrap();
    }

    fn trust(&self, trusted: &[&Authority]) {
        let bundle: String = trusted.iter().map(|authority| fs::read_to_string(authority.path(CA)).unwrap()).collect();
        fs::write(self.path("ca.pem"), bundle).unwrap();
    }

    /// Starts an agent that requires TLS. `more` has further settings.
    fn start(self, name: &str, first: Option<&Member>, more: &Value) -> Member {
        let directory = self.directory.path();
        let is_server = self.certificate == SERVER;
        let mut config = json!({ "ca_file": self.path("ca.pem"), "verify_server_hostname": true, "server": is_server });
        if more["auto_encrypt"]["tls"] != true {
            config["verify_incoming"] = json!(true);
            config["cert_file"] = json!(self.path("cert.pem"));
            config["key_file"] = json!(self.path("key.pem"));
        }
        config.as_object_mut().unwrap().extend(more.as_object().cloned().unwrap_or_default());

        let options = match first {
            Some(first) => joining(client(name, directory), &first.agent),
            None => server_of(1, name, directory),
        };
        Member { agent: Agent::start(&configured(directory, options, &config)), files: self }
    }
}

/// A running agent and its files.
struct Member {
    agent: Agent,
    files: Files,
}

impl Member {
    fn reload(&self) {
        assert_eq!(self.agent.ask("PUT", "/v1/agent/reload", b"").status, 200);
    }

    fn validate(&self, name: &str) -> String {
        let file = self.files.path(&format!("{name}.json"));
        let (is_valid, output) = self.agent.run(&["validate", file.to_str().unwrap()]);
        assert!(is_valid, "{output}");
        output
    }
}

/// Runs the command, and returns its exit status and its report.
fn report(agent: &Agent, options: &[&str]) -> (i32, Value) {
    let output = agent.command(&[&["tls", "status", "-format=json"], options].concat()).output().unwrap();
    (output.status.code().unwrap(), serde_json::from_slice(&output.stdout).unwrap_or_default())
}

fn column(report: &Value, field: &str) -> Value {
    report["Agents"].as_array().unwrap().iter().map(|agent| agent[field].clone()).collect()
}

/// Waits until the command succeeds with these results, and returns its report.
fn wait_for_health(agent: &Agent, handshakes: &[&str]) -> Value {
    until(&format!("the handshakes are {handshakes:?}"), || {
        let (status, report) = report(agent, &[]);
        (status == 0 && column(&report, "Handshake") == json!(handshakes)).then_some(report)
    })
}

/// Asserts that no agent has warned. First causes a warning on `witness`, so that the others have had time for theirs.
fn assert_no_warning(members: &[&Member], witness: &Member, witness_name: &str) {
    assert!(!witness.agent.output().contains(REMEDY), "{}", witness.agent.output());
    witness.files.trust(&[&Authority::new()]);
    witness.reload();
    witness.agent.wait_for_output("is refused by this agent on new connections");

    // A server's handshake may find the witness already broken.
    let expected = format!("is refused by {witness_name} on");
    let output: String = members.iter().map(|member| member.agent.output()).collect();
    assert_eq!(output.lines().find(|line| line.contains(REMEDY) && !line.contains(&expected)), None);
}

#[test]
fn ca_that_is_removed_too_early_is_reported_until_it_returns() {
    let (old, new) = (authority(), authority());
    let s1 = Files::new(SERVER, &old, &[&old]).start("s1", None, &Value::Null);
    let s2 = Files::new(SERVER, &old, &[&old]).start("s2", Some(&s1), &Value::Null);
    wait_for_voters(&s1.agent, &[&s1.agent, &s2.agent]);
    wait_for_health(&s1.agent, &["ok", "ok"]);
    assert!(!s2.validate("s2").contains(REMEDY));

    s2.files.trust(&[&new]);
    assert!(s2.validate("s2").contains("is not from a CA in its own ca_file"));
    s2.reload();
    wait_for_status(&s1.agent, "The TLS certificate of s1 is refused by s2 on new connections.");
    s2.agent.wait_for_output("The TLS certificate of s1 is refused by this agent on new connections.");
    let (status, shown) = report(&s1.agent, &[]);
    assert_eq!((status, column(&shown, "Handshake")), (1, json!(["ok", "failed"])), "{shown}");
    assert_eq!(shown["Agents"][0]["Issuer"], shown["Agents"][1]["Issuer"]);
    assert_ne!(shown["Agents"][0]["TrustedCAs"], shown["Agents"][1]["TrustedCAs"]);
    let (_, table) = s2.agent.run(&["tls", "status"]);
    assert!(table.contains("s2 does not accept s1: the certificate is signed by an unknown authority"), "{table}");

    s2.files.trust(&[&old, &new]);
    s2.reload();
    until("the warnings end", || (!s1.agent.run(&["status"]).1.contains(REMEDY)).then_some(()));
    assert_eq!(column(&report(&s1.agent, &[]).1, "Handshake"), json!(["ok", "ok"]));
}

#[test]
fn client_agent_that_was_missed_is_named() {
    let (old, new) = (authority(), authority());
    let s1 = Files::new(SERVER, &old, &[&old]).start("s1", None, &Value::Null);
    let c1 = Files::new(CLIENT, &old, &[&old]).start("c1", Some(&s1), &Value::Null);
    wait_for_health(&s1.agent, &["ok", "ok"]);

    s1.files.trust(&[&old, &new]);
    s1.files.present(&new);
    s1.reload();
    s1.agent.wait_for_output("The TLS certificate of this agent is refused by c1 on new connections.");
    assert_eq!(report(&c1.agent, &[]).0, 1);

    c1.files.trust(&[&old, &new]);
    c1.reload();
    until("the warning ends", || (!s1.agent.run(&["status"]).1.contains(REMEDY)).then_some(()));
}

/// Replaces the server certificate of `authority` with one from an intermediate CA.
fn add_intermediate(authority: &Authority) {
    let read = |name| fs::read_to_string(authority.path(name)).unwrap();
    let root = Issuer::from_ca_cert_pem(&read(CA), KeyPair::from_pem(&read("consul-agent-ca-key.pem")).unwrap());
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name.push(DnType::CommonName, "Intermediate");
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let ca_key = KeyPair::generate().unwrap();
    let intermediate = parameters.signed_by(&ca_key, &root.unwrap()).unwrap();

    let key = KeyPair::generate().unwrap();
    let server = CertificateParams::new(["server.dc1.consul".to_owned()]).unwrap();
    let server = server.signed_by(&key, &Issuer::new(parameters, ca_key)).unwrap();
    fs::write(authority.path(&format!("{SERVER}.pem")), server.pem() + &intermediate.pem()).unwrap();
    fs::write(authority.path(&format!("{SERVER}-key.pem")), key.serialize_pem()).unwrap();
}

#[test]
fn correct_replacement_with_an_intermediate_and_auto_encrypt_raises_no_warning() {
    let (old, new) = (authority(), authority());
    add_intermediate(&new);
    // `validate` does not see the option that binds the agent to loopback.
    let issuing = json!({ "auto_encrypt": { "allow_tls": true }, "serf_lan_allowed_cidrs": ["127.0.0.0/8"] });
    let s1 = Files::new(SERVER, &old, &[&old]).start("s1", None, &issuing);
    let s2 = Files::new(SERVER, &old, &[&old]).start("s2", Some(&s1), &issuing);
    let c1 = Files::new(CLIENT, &old, &[&old]).start("c1", Some(&s1), &Value::Null);
    let c2 = Files::new(CLIENT, &old, &[&old]).start("c2", Some(&s1), &json!({ "auto_encrypt": { "tls": true } }));
    wait_for_health(&s1.agent, &["ok"; 4]);

    let step = |change: &dyn Fn(&Files)| {
        for member in [&s1, &s2, &c1, &c2] {
            change(&member.files);
            member.reload();
        }
        wait_for_health(&s1.agent, &["ok"; 4])
    };
    let trusting = step(&|files| files.trust(&[&old, &new]));
    assert!(column(&trusting, "TrustedCAs").as_array().unwrap().iter().all(|it| it.as_array().unwrap().len() == 2));
    step(&|files| files.present(&new));
    until("all certificates are new", || {
        let roots = column(&report(&s1.agent, &[]).1, "RootCA");
        roots.as_array().unwrap().iter().all(|root| *root != trusting["Agents"][0]["RootCA"]).then_some(())
    });
    let done = step(&|files| files.trust(&[&new]));

    assert_eq!(column(&done, "AutoEncrypt"), json!([false, true, false, false]));
    assert_eq!(done["Agents"][2]["Issuer"], "Intermediate");
    assert_eq!(json!([done["Agents"][2]["RootCA"]]), done["Agents"][2]["TrustedCAs"]);
    assert!(!s2.validate("s2").contains(REMEDY));
    assert_no_warning(&[&s1, &s2, &c2], &c1, "c1");
}

#[test]
fn separate_cas_for_servers_and_client_agents_raise_no_warning() {
    let (servers, clients, spare) = (authority(), authority(), Authority::new());
    let s1 = Files::new(SERVER, &servers, &[&clients]).start("s1", None, &Value::Null);
    let [c1, c2] =
        ["c1", "c2"].map(|name| Files::new(CLIENT, &clients, &[&servers]).start(name, Some(&s1), &Value::Null));
    wait_for_health(&s1.agent, &["ok"; 3]);
    for (member, needed) in [(&s1, &clients), (&c1, &servers)] {
        member.files.trust(&[needed, &spare]);
        member.reload();
    }

    wait_for_health(&c1.agent, &["ok", "unused", "ok"]);
    assert!(!c1.validate("c1").contains(REMEDY));
    assert_no_warning(&[&s1, &c1], &c2, "c2");
}

#[test]
fn rotation_of_an_enrolled_cluster_raises_no_warning() {
    let site = Site::new();
    let s1 = site.found("s1");
    let s2 = site.join("s2", &s1.join_token(&["-server"]), &s1);
    let c1 = site.join("c1", &s1.join_token(&[]), &s1);
    s1.wait_for_voters(&["s1", "s2"]);
    let roots = || {
        until("all agents work", || {
            let report = c1.ask("GET", "/v1/agent/tls", "").json();
            let works = report["Healthy"] == true && column(&report, "Handshake") == json!(["ok", "ok", "ok"]);
            works.then(|| column(&report, "RootCA"))
        })
    };

    let old = roots();
    s1.run(&["tls", "rotate-ca"]).success();
    let new = roots();
    assert!(new[0] != old[0] && new == json!([new[0], new[0], new[0]]), "{old} {new}");
    for node in [s1, s2, c1] {
        assert!(!node.agent.output().contains(REMEDY), "{}", node.agent.output());
    }
}

#[test]
fn enrolled_agent_is_not_told_to_replace_files() {
    let site = Site::new();
    let machine = site.machine("s1");
    assert!(machine.command(&["tls", "ca", "create", "-days=20"]).output().unwrap().status.success());
    machine.init(&[&format!("-ca-file={CA}"), "-ca-key-file=consul-agent-ca-key.pem"]).success();
    let s1 = machine.start(&machine.management_token());

    let remedy = "days. Run `lictor tls rotate-ca`.";
    s1.agent.wait_for_output(remedy);
    until("the TLS status names the remedy", || s1.run(&["tls", "status"]).stdout.contains(remedy).then_some(()));
}

#[test]
fn cluster_without_tls_is_listed_and_a_silent_agent_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let s1 = Agent::start(&server_of(1, "s1", directory.path()));
    let c1 = Agent::start(&joining(client("c1", directory.path()), &s1));
    wait_for_members(&s1, &["c1", "s1"]);
    wait_for_health(&s1, &["no-tls", "no-tls"]);

    c1.end(Signal::KILL);
    let (is_healthy, table) = s1.run(&["tls", "status"]);
    assert!(!is_healthy && table.contains("no-answer") && table.contains("Failed or not checked: c1."), "{table}");
    assert_eq!(report(&s1, &["-node=s"]).0, 0);
    assert_eq!(report(&s1, &["-node=absent"]).0, 2);
}

#[test]
fn token_needs_the_agent_and_the_nodes() {
    let directory = tempfile::tempdir().unwrap();
    let tokens = json!({ "initial_management": ROOT, "agent": ROOT });
    let config = json!({ "acl": { "enabled": true, "default_policy": "deny", "tokens": tokens } });
    let s1 = Agent::start(&configured(directory.path(), server_of(1, "s1", directory.path()), &config));
    s1.wait_for_catalog(ROOT);
    let with = |rules: &str| report(&s1, &[&format!("-token={}", token(&s1, rules))]);

    let (agent, nodes) = (r#"agent "" { policy = "read" } "#, r#"node "" { policy = "read" }"#);
    assert_eq!(with(nodes).0, 2);
    let (status, hidden) = with(agent);
    assert_eq!((status, &hidden["Filtered"], &hidden["Agents"]), (1, &json!(true), &json!([])));
    assert_eq!(with(&[agent, nodes].concat()).0, 0);
}
