//! Clients that write, read and watch values above 64 KiB, whose responses an agent shares and budgets.
//!
//! - `watch/ends-with-change`: in a calm period, a blocking query returns early only with a newer index.
//! - `restart/closes-connection`: if its agent's restart ends the query instead, the response closes the connection.
//!
//! The results also count for `kv/linearizable`.

use std::rc::Rc;
use std::time::Duration;

use lictor_machine::time::{elapsed, sleep};
use serde_json::{Value, json};

use super::keys::{KeyClient, SHARED};
use super::{Task, any_agent, rest};
use crate::random::Random;
use crate::simulation::client::Client;
use crate::simulation::http::{Request, Response};
use crate::simulation::run::Run;

/// The size of a large value. Its JSON exceeds 64 KiB.
pub(super) const LARGE_BYTES: usize = 66 << 10;

/// A large key and a large service that never change.
pub(super) const CONSTANT_KEY: &str = "app/constant";
const CONSTANT_SERVICE: &str = "app-bulky";

/// How long a watch blocks.
const WAIT: Duration = Duration::from_secs(5);

/// The number of the first client, which follows those of the workload `keys`.
const FIRST_CLIENT: usize = 100;

pub(super) fn initial_data() -> Vec<Request> {
    let tags: Vec<String> = (0..LARGE_BYTES / 1_000 + 1).map(|number| format!("{number:01000}")).collect();
    let service =
        json!({ "Node": "external", "Address": "192.0.2.1", "Service": { "Service": CONSTANT_SERVICE, "Tags": tags } });
    vec![
        Request::put(format!("/v1/kv/{CONSTANT_KEY}"), vec![7; LARGE_BYTES]),
        Request::put_json("/v1/catalog/register", &service),
    ]
}

/// Returns the operation of a transaction that reads the constant key.
pub(super) fn read_constant() -> Value {
    json!({ "KV": { "Verb": "get", "Key": CONSTANT_KEY } })
}

fn large_key() -> String {
    format!("{SHARED}large")
}

pub(super) fn tasks(run: &Rc<Run>, random: &mut Random) -> Vec<Task> {
    // Only the clients of one agent share responses, so most of them use the same.
    let favorite = any_agent(run, random);
    let watchers = random.within(2..=4);
    let task = |number: usize| -> Task {
        let own = KeyClient { client: Client::new(run), number: FIRST_CLIENT + number };
        let agent = if random.one_in(4) { any_agent(run, random) } else { favorite };
        match number {
            0 => Box::pin(write(own, random.fork())),
            1 | 2 => Box::pin(read(own, agent, random.fork())),
            _ => Box::pin(watch(own, agent)),
        }
    };
    (0..3 + watchers).map(task).collect()
}

/// Waits for the next of the moments at which the writer and the readers all become busy.
async fn next_rush(run: &Run) {
    const PERIOD_MS: u64 = 6_000;
    rest(run, Duration::from_millis(PERIOD_MS - elapsed().as_millis() as u64 % PERIOD_MS)).await;
}

async fn write(mut own: KeyClient, mut random: Random) {
    let run = Rc::clone(&own.client.run);
    while !run.is_over() {
        let agent = any_agent(&run, &mut random);
        for _ in 0..random.within(1..=6) {
            own.put(agent, &large_key(), LARGE_BYTES, None).await;
            sleep(random.millis(0..=10)).await;
        }
        next_rush(&run).await;
    }
}

/// Asks for large responses of several kinds.
async fn read(mut own: KeyClient, favorite: usize, mut random: Random) {
    let run = Rc::clone(&own.client.run);
    let key = large_key();
    while !run.is_over() {
        for _ in 0..random.within(1..=8) {
            let _ = own.read(favorite, &key, Request::get(format!("/v1/kv/{key}")).large()).await;
        }
        let agent = any_agent(&run, &mut random);
        if random.one_in(2) {
            own.put_with_large_response(agent, &format!("{SHARED}k0")).await;
            let _ = own.read(agent, &format!("{SHARED}k0"), Request::get(format!("/v1/kv/{SHARED}k0"))).await;
        } else {
            let target = format!("/v1/health/service/{CONSTANT_SERVICE}{}", random.pick(&["", "?cached", "?stale"]));
            let _ = own.client.call(agent, &Request::get(target).large()).await;
        }
        next_rush(&run).await;
    }
}

async fn watch(mut own: KeyClient, agent: usize) {
    let run = Rc::clone(&own.client.run);
    let key = large_key();
    let mut index = 0;
    while !run.is_over() {
        let start = elapsed();
        match own.read(agent, &key, Request::get(format!("/v1/kv/{key}")).after(index, WAIT).large()).await {
            Ok(response) => {
                if response.index <= index && elapsed() - start < WAIT {
                    check_early_end(&run, agent, start, index, &response);
                    sleep(Duration::from_millis(100)).await;
                }
                index = response.index;
            }
            Err(_) => sleep(Duration::from_millis(500)).await,
        }
    }
}

/// Judges a query for changes after `index` that has ended early without one.
fn check_early_end(run: &Run, agent: usize, start: Duration, index: u64, response: &Response) {
    if !run.calm.has_lasted_since(start) {
        return;
    }
    let name = &run.agents[agent].name;
    let restarting: Vec<_> = run.agents.iter().filter(|other| other.restarts.has_held_since(start)).collect();
    run.require("watch/ends-with-change", !restarting.is_empty(), || {
        format!("{name} ended a query for changes after index {index} early, with index {}", response.index)
    });
    if matches!(restarting[..], [only] if only.number == agent) {
        run.require("restart/closes-connection", response.closes, || {
            format!("{name} ended a blocking query for its restart, but the response lacks `Connection: close`")
        });
    }
}
