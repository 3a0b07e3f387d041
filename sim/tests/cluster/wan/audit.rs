//! Tests the audit log on every kind of agent in two datacenters. The tests drive [`lictor_api::audit`] as the HTTP
//! server does.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use lictor_api::audit::{Accessors, Backlog, Entry};
use lictor_api::{Api, Options, Peer, Translation};
use lictor_core::api::Reply;
use lictor_core::api::acl::{Token, TokenSpec};
use lictor_core::api::rate_limit::Rate;
use lictor_core::config::Config;
use lictor_core::id::CallId;
use lictor_core::time::Duration;
use lictor_sim::Cluster;
use lictor_tests::sweep;
use serde_json::{Value, json};

use super::joined_datacenters;
use super::outage::{ROOT, Tokens as _, replicating, with_policy};
use crate::support::SECOND;

const HOSTS: [u64; 8] = [1, 2, 3, 4, 11, 12, 13, 14];

/// A cluster in which every agent has an audit log. Each request uses its sequence number as its source address.
struct Audited {
    cluster: Cluster,
    accessors: BTreeMap<u64, Accessors>,
    backlog: Backlog,
    requests: usize,
    /// Whether accessors are looked up. Without lookups, a record depends on the attribution alone.
    looks_up: bool,
}

impl Audited {
    fn start(seed: u64) -> Self {
        Self::start_with(seed, replicating)
    }

    fn start_with(seed: u64, configure: impl Fn(&mut Config)) -> Self {
        let mut cluster = joined_datacenters(seed, configure);
        cluster.create_policy("app");
        let token = cluster.create_token(with_policy("app"));
        cluster.await_copy(&token.id, true);
        Self {
            cluster,
            accessors: BTreeMap::new(),
            backlog: Backlog::new(Backlog::CAPACITY),
            requests: 0,
            looks_up: true,
        }
    }

    fn wait(&mut self, call: CallId, limit: Duration) -> Option<Reply> {
        if self.cluster.run_until(limit, |cluster| cluster.has_reply(call)) {
            return Some(self.cluster.wait_for_reply(call));
        }
        self.cluster.hang_up(call);
        None
    }

    fn find_accessors(&mut self, host: u64, entry: &mut Entry) {
        while self.looks_up
            && let Some(call) = entry.poll_lookup(self.accessors.entry(host).or_default(), self.cluster.now())
        {
            let call = self.cluster.call_with(host, call);
            let reply = self.wait(call, entry.lookup_timeout());
            entry.handle_lookup(self.accessors.entry(host).or_default(), self.cluster.now(), reply.as_ref());
        }
    }

    /// Sends a request such as `PUT kv/a`. Returns the body of the response if its status is 200.
    fn send(&mut self, host: u64, token: &str, request: &str, body: &str) -> Option<Bytes> {
        let (method, target) = request.split_once(' ').unwrap();
        let request = || {
            let builder = http::Request::builder().method(method).uri(format!("/v1/{target}"));
            builder.header("x-consul-token", token).body(Bytes::from(body.to_owned())).unwrap()
        };
        let config = self.cluster.agent(host).view().config().clone();
        let mut options = Options::new(&config.datacenter);
        options.acl_datacenter.clone_from(&config.acl.datacenter);
        let api = Api::new(options);
        let head = api.head(request().into_parts().0, Peer::local());
        let mut entry = Entry::of_request(UNIX_EPOCH, self.requests.to_string(), &config.acl, &head);
        self.requests += 1;
        let response = match api.translate(request(), Peer::local()) {
            Translation::Ask(question) => {
                entry.note_call(&question.call);
                self.find_accessors(host, &mut entry);
                let call = self.cluster.call_audited(host, question.call.clone());
                let reply = self.wait(call, SECOND * 30);
                entry.note_attribution(self.cluster.take_attribution(call).unwrap_or_default());
                reply.inspect(|reply| entry.note_reply(reply)).map(|reply| question.respond(reply))
            }
            Translation::Respond(response) | Translation::Unsupported(response) => Some(response),
        };
        if let Some(response) = &response {
            entry.note_response(response.status(), None);
        }
        self.find_accessors(host, &mut entry);
        if entry.is_write() {
            self.backlog.push(UNIX_EPOCH, entry.line(&config.name));
        }
        response.filter(|response| response.status() == 200).map(http::Response::into_body)
    }

    /// Flushes the backlog of audit records as if the disk were working, and returns the records. Panics if a record
    /// contains one of `secrets`.
    fn records(&mut self, secrets: &[&str]) -> Vec<Value> {
        let mut file = String::new();
        while let Some(batch) = self.backlog.poll_batch(self.cluster.now()) {
            file += &batch;
            self.backlog.handle_written(Ok(()));
        }
        for secret in secrets {
            assert!(!file.contains(secret), "the audit log contains {secret}:\n{file}");
        }
        file.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }
}

#[test]
#[ignore = "slow"]
fn acknowledged_write_has_one_audit_record_with_its_accessor() {
    let rounds: usize = sweep(1, 3);
    for seed in 0..sweep(1, 3) {
        let mut audited = Audited::start(seed);
        let tokens: Vec<Token> = (0..3).map(|_| audited.cluster.create_token(with_policy("app"))).collect();
        let mut acknowledged = Vec::new();
        for step in 0..20 * rounds {
            match step % 20 {
                4 => audited.cluster.isolate(1 + (seed + step as u64) % 3),
                9 | 16 => audited.cluster.heal(),
                12 => audited.cluster.cut_off_primary(),
                _ => audited.cluster.run(SECOND / 2),
            }
            let (host, token) = (HOSTS[(step * 3 + seed as usize) % 8], &tokens[step % 3]);
            let request = ["PUT kv/k", "PUT kv/k?dc=dc1", "PUT kv/k?dc=dc2", "PUT kv/forbidden", "GET kv/k"][step % 5];
            let is_answered = audited.send(host, &token.id, request, &format!("classified-{step}")).is_some();
            if is_answered && request.starts_with("PUT") {
                acknowledged.push((json!(step.to_string()), json!(token.accessor())));
            }
            if step % 7 == 0 {
                audited.backlog.poll_batch(audited.cluster.now());
                audited.backlog.handle_written(Err("the disk is full".to_owned()));
            }
        }
        let records = audited.records(&["classified", &tokens[0].id, &tokens[1].id, &tokens[2].id]);
        assert_eq!(records.len(), 16 * rounds, "seed {seed}: every write has a record, and no read has");
        let successes = records.iter().filter(|record| record["outcome"] == "success");
        let successes: Vec<_> = successes.map(|it| (it["source"].clone(), it["accessor"].clone())).collect();
        assert_eq!(successes, acknowledged, "seed {seed}");
        assert!(acknowledged.len() >= 5 * rounds, "seed {seed}: only {} writes succeeded", acknowledged.len());
    }
}

#[test]
#[ignore = "slow"]
fn decision_names_the_accessor_on_every_path() {
    let mut audited = Audited { looks_up: false, ..Audited::start(4) };
    for host in HOSTS {
        let [token, deleted] = [(); 2].map(|()| audited.cluster.create_token(with_policy("app")));
        for request in ["kv/k?dc=dc1", "kv/k?dc=dc2", "kv/forbidden", "agent/maintenance?enable=true", "event/fire/a"] {
            audited.send(host, &token.id, &format!("PUT {request}"), &format!("{host} {request}"));
        }
        audited.send(host, &token.id, "POST acl/logout", "");
        for record in audited.records(&[&token.id]) {
            assert_eq!(record["accessor"], json!(token.accessor()), "{record}");
        }
        // The first request names the token's secret by mistake.
        for id in [deleted.id.clone(), deleted.accessor().to_string()] {
            audited.send(host, ROOT, &format!("DELETE acl/token/{id}"), "");
        }
        assert_eq!(audited.records(&[&deleted.id])[1]["objects"][0]["name"], json!(deleted.accessor()), "host {host}");
    }
}

#[test]
fn lookup_of_the_accessor_is_not_rate_limited() {
    let mut audited = Audited::start_with(5, |config| {
        replicating(config);
        config.limits.rates.reads = Some(Rate::new(0.0, 0));
        config.limits.rates.client = Some(Rate::new(0.0, 0));
    });
    let token = audited.cluster.create_token(with_policy("app"));
    for host in HOSTS {
        audited.send(host, &token.id, "PUT kv/k", &host.to_string());
        assert_eq!(audited.records(&[])[0]["accessor"], json!(token.accessor()), "host {host}");
    }
}

#[test]
fn audit_record_names_a_local_token_of_another_datacenter() {
    let mut audited = Audited::start_with(1, replicating);
    let spec = json!({ "Local": true, "Policies": [{ "Name": "app" }] }).to_string();
    let token: Value = serde_json::from_slice(&audited.send(14, ROOT, "PUT acl/token", &spec).unwrap()).unwrap();
    let secret = token["SecretID"].as_str().unwrap();
    assert!(audited.send(14, secret, "PUT kv/k", "1").is_some());
    assert!(audited.send(4, secret, "PUT kv/k?dc=dc2", "2").is_some());
    let records = audited.records(&[secret]);
    assert_eq!(records[0]["objects"], json!([{ "type": "token", "name": token["AccessorID"] }]));
    assert_eq!([&records[1]["accessor"], &records[2]["accessor"]], [&token["AccessorID"]; 2]);
}

#[test]
#[ignore = "slow"]
fn audit_record_maps_a_reused_secret_to_its_new_token() {
    let mut audited = Audited::start(2);
    let secret = "5ec2e75e-0000-4000-8000-000000000000";
    let mut accessors = Vec::new();
    for _ in 0..2 {
        let token = audited.cluster.create_token(TokenSpec { secret: secret.to_owned(), ..with_policy("app") });
        assert!(audited.send(4, secret, "PUT kv/k", &token.accessor().to_string()).is_some());
        // The token can no longer be looked up after this request has run.
        assert!(audited.send(4, ROOT, &format!("PUT acl/destroy/{secret}"), "").is_some());
        accessors.push(json!(token.accessor()));
        audited.cluster.run(SECOND * 2);
    }
    for (pair, accessor) in audited.records(&["5ec2e75e"]).chunks(2).zip(&accessors) {
        assert_eq!([&pair[0]["accessor"], &pair[1]["objects"][0]["name"]], [accessor; 2], "{pair:?}");
    }
}

#[test]
fn audit_records_have_no_secrets_of_any_kind() {
    let mut audited = Audited::start(3);
    let session: Value = serde_json::from_slice(&audited.send(1, ROOT, "PUT session/create", "{}").unwrap()).unwrap();
    let session = session["ID"].as_str().unwrap();
    let requests = [
        (format!("PUT kv/_rexec/{session}/job?acquire={session}"), r#"{"Command": "echo classified"}"#),
        (format!("PUT session/renew/{session}"), ""),
        (format!("PUT kv/k?acquire={session}"), "classified value"),
        (format!("PUT session/destroy/{session}"), ""),
        ("PUT event/fire/deploy".to_owned(), "classified"),
        ("PUT acl/create".to_owned(), r#"{"ID": "classified"}"#),
        ("PUT acl/create".to_owned(), r#"{"Rules": "classified"}"#),
        ("PUT %61cl/clone/classified".to_owned(), ""),
        ("PUT acl//destroy/classified".to_owned(), ""),
        ("DELETE acl/token/classified".to_owned(), ""),
        ("POST acl/login".to_owned(), r#"{"AuthMethod": "none", "BearerToken": "classified"}"#),
        ("POST operator/keyring".to_owned(), r#"{"Key": "classified"}"#),
        ("PUT agent/token/dns".to_owned(), r#"{"Token": "classified"}"#),
        ("PUT agent/check/fail/none?note=classified".to_owned(), ""),
        ("PUT kv/k?token=classified-too".to_owned(), ""),
        ("PUT no/such/classified".to_owned(), ""),
    ];
    for (request, body) in &requests {
        audited.send(1, ROOT, request, body);
    }
    assert_eq!(audited.records(&["classified", session, ROOT]).len(), 1 + requests.len());
}
