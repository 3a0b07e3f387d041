//! Clients that read and write keys.
//!
//! - `kv/linearizable`: the answers have one order. Status 503 counts as a promise that a write had no effect.
//! - `kv/acknowledged-write`: at the end, every acknowledged key that nobody overwrites still exists.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use lictor_core::api::kv::{self, PutMode};
use lictor_core::api::{self, Read, ReadOptions};
use lictor_core::id::Index;
use lictor_core::time::Instant;
use lictor_machine::time::{elapsed, sleep};
use lictor_sim::Outcome;
use lictor_sim::shared::KeyHistory;
use serde::Deserialize;
use serde_json::json;

use super::{Task, any_agent, watches};
use crate::random::Random;
use crate::simulation::client::{Client, Failure};
use crate::simulation::files;
use crate::simulation::http::{Request, Response};
use crate::simulation::run::Run;

/// The prefix of the keys that clients overwrite, and of those that they write once.
pub(super) const SHARED: &str = "app/shared/";
const LEDGER: &str = "app/ledger/";

/// What the clients know about their keys.
#[derive(Default)]
pub(in crate::simulation) struct Keys {
    pub(super) history: KeyHistory,
    /// The acknowledged keys of the ledger, each with the start and the end of its write.
    ledger: Vec<(String, Duration, Duration)>,
    /// The periods whose writes a restore may have discarded.
    pub(super) discarded: Vec<(Duration, Duration)>,
}

/// An entry of a response.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    key: String,
    value: Option<String>,
    create_index: u64,
    modify_index: u64,
}

pub(super) fn now() -> Instant {
    Instant::ZERO + elapsed()
}

/// A client whose operations on keys go into the history.
pub(super) struct KeyClient {
    pub(super) client: Client,
    pub(super) number: usize,
}

impl KeyClient {
    /// Sends `request`, which performs `operation`. `answer` converts a successful response.
    async fn perform(
        &mut self,
        agent: usize,
        (operation, request): (kv::Request, Request),
        answer: fn(&Response) -> Option<api::Response>,
    ) -> Result<Response, Failure> {
        let run = Rc::clone(&self.client.run);
        let id = run.keys.borrow_mut().history.begin(now(), self.number, agent, operation);
        let result = self.client.call(agent, &request).await;
        let outcome = match &result {
            Ok(response) => {
                let answer = answer(response);
                run.require("http/well-formed", answer.is_some(), || {
                    format!("the response to `{request}` is malformed: {response}")
                });
                Outcome::Answer(answer.expect("a malformed response should end the run"))
            }
            Err(failure) if failure.is_refusal() => Outcome::Refused(api::Error::BadQuery(failure.to_string())),
            Err(_) => Outcome::Unknown("no definite answer"),
        };
        run.keys.borrow_mut().history.end(now(), id, outcome);
        result
    }

    /// Reads `key` with `request`, which may be a blocking query.
    pub(super) async fn read(&mut self, agent: usize, key: &str, request: Request) -> Result<Response, Failure> {
        let operation = kv::Request::Get { key: key.to_owned().into(), read: ReadOptions::default() };
        self.perform(agent, (operation, request), entries).await
    }

    /// Returns an operation that writes a new value of `size` bytes, and that value.
    fn new_put(&self, key: &str, size: usize, mode: PutMode) -> (kv::Request, Bytes) {
        let value = self.client.run.keys.borrow().history.next_value(size);
        (kv::Request::Put { key: key.to_owned().into(), value: value.clone(), flags: 0, mode }, value)
    }

    pub(super) async fn put(&mut self, agent: usize, key: &str, size: usize, cas: Option<u64>) {
        let (operation, value) = self.new_put(key, size, cas.map_or(PutMode::Set, |index| PutMode::Cas(Index(index))));
        let condition = cas.map_or_default(|index| format!("?cas={index}"));
        let _ = self.perform(agent, (operation, Request::put(format!("/v1/kv/{key}{condition}"), value)), done).await;
    }

    /// Writes `key` in a transaction whose response is large.
    pub(super) async fn put_with_large_response(&mut self, agent: usize, key: &str) {
        let (operation, value) = self.new_put(key, 16, PutMode::Set);
        let set = json!({ "KV": { "Verb": "set", "Key": key, "Value": BASE64_STANDARD.encode(value) } });
        let request = Request::put_json("/v1/txn", &json!([set, watches::read_constant()])).large();
        let committed = |response: &Response| (response.status == 200).then_some(api::Response::Done(true));
        let _ = self.perform(agent, (operation, request), committed).await;
    }

    async fn delete(&mut self, agent: usize, key: &str) {
        let operation = kv::Request::Delete { key: key.to_owned().into(), cas: None };
        let _ = self.perform(agent, (operation, Request::delete(format!("/v1/kv/{key}"))), done).await;
    }
}

fn done(response: &Response) -> Option<api::Response> {
    response.json().as_bool().map(api::Response::Done)
}

fn entries(response: &Response) -> Option<api::Response> {
    let listed: Vec<Entry> =
        if response.status == 404 { Vec::new() } else { serde_json::from_slice(&response.body).ok()? };
    let convert = |entry: Entry| {
        Some(Arc::new(kv::Entry {
            key: entry.key.into(),
            value: BASE64_STANDARD.decode(entry.value.unwrap_or_default()).ok()?.into(),
            flags: 0,
            create_index: Index(entry.create_index),
            modify_index: Index(entry.modify_index),
            lock_index: 0,
            session: None,
        }))
    };
    Some(api::Response::KvEntries(Read::new(listed.into_iter().map(convert).collect::<Option<_>>()?)))
}

pub(super) fn tasks(run: &Rc<Run>, random: &mut Random) -> Vec<Task> {
    let task = |number| Box::pin(work(KeyClient { client: Client::new(run), number }, random.fork())) as Task;
    (0..run.plan.clients).map(task).collect()
}

/// Alternates between bursts, which keep a connection busy, and pauses, in which it becomes idle.
async fn work(mut own: KeyClient, mut random: Random) {
    let run = Rc::clone(&own.client.run);
    let mut agent = own.number % run.agents.len();
    let mut last_read = vec![0; run.plan.keys];
    let mut written = 0;
    while !run.is_over() {
        if random.one_in(4) {
            agent = any_agent(&run, &mut random);
        }
        if random.one_in(8) {
            own.client = Client::new(&run);
        }
        for _ in 0..random.pick(&[1, 1, 4, 12]) {
            let number = random.below(run.plan.keys);
            let key = format!("{SHARED}k{number}");
            match random.below(12) {
                0..3 => {
                    let size = if random.one_in(50) { 20_000 } else { 16 };
                    own.put(agent, &key, size, None).await;
                }
                3 => own.put(agent, &key, 16, Some(last_read[number])).await,
                4 => own.delete(agent, &key).await,
                5 | 6 => {
                    written += 1;
                    add_to_ledger(&mut own.client, agent, format!("{LEDGER}{}-{written}", own.number)).await;
                }
                _ => {
                    if let Ok(response) = own.read(agent, &key, Request::get(format!("/v1/kv/{key}"))).await {
                        last_read[number] = response.json()[0]["ModifyIndex"].as_u64().unwrap_or(0);
                    }
                }
            }
            sleep(random.millis(0..=if run.until_rush().is_zero() { 5 } else { 40 })).await;
        }
        sleep(random.millis(0..=600).min(run.until_rush())).await;
    }
}

async fn add_to_ledger(client: &mut Client, agent: usize, key: String) {
    let start = elapsed();
    let is_acknowledged = client.call(agent, &Request::put(format!("/v1/kv/{key}"), "")).await.is_ok();
    files::check_write(&client.run, start, is_acknowledged);
    if is_acknowledged {
        client.run.keys.borrow_mut().ledger.push((key, start, elapsed()));
    }
}

/// Reads all keys a last time, and checks the ledger and the history.
pub(super) async fn check_end(run: &Rc<Run>) {
    let mut own = KeyClient { client: Client::new(run), number: 0 };
    for key in (0..run.plan.keys).map(|number| format!("{SHARED}k{number}")) {
        let _ = own.read(0, &key, Request::get(format!("/v1/kv/{key}"))).await;
    }
    let listed = own.client.insist(0, &Request::get(format!("/v1/kv/{LEDGER}?keys")).large()).await;
    let listed: std::collections::BTreeSet<String> = serde_json::from_slice(&listed.body).unwrap_or_default();

    let keys = run.keys.borrow();
    for (key, start, end) in &keys.ledger {
        if !keys.discarded.iter().any(|(from, to)| start <= to && from <= end) {
            run.require("kv/acknowledged-write", listed.contains(key), || {
                format!("the acknowledged key {key} is missing")
            });
        }
    }
    match keys.history.check() {
        Ok(is_decided) => {
            run.recorder.count(if is_decided { "checked kv/linearizable" } else { "undecided histories" });
        }
        Err(contradiction) => run.recorder.fail("kv/linearizable", contradiction),
    }
}
