//! An abuser who asks for large responses, and never reads them. `http/served` checks that small requests are
//! still served, and that large ones fail only with the documented status.
//!
//! - `limits/returns-memory`: afterwards, each agent can send a response that needs much of its budget.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use lictor_machine::time::{sleep, timeout};
use serde_json::{Value, json};

use super::{NOTICES_CLOSE, any_agent, rest, watches};
use crate::random::Random;
use crate::simulation::agent::Agent;
use crate::simulation::client::Client;
use crate::simulation::http::{Connection, Request};
use crate::simulation::run::Run;

/// The number of copies of the large value in the largest response, of about 4 MiB.
const MAX_COPIES: usize = 48;

/// The most connections that the abuser holds at once.
pub(super) const MAX_CONNECTIONS: usize = 29;

/// The time after which an agent has dropped a stalled reader: 10 s of waiting for memory, 30 s of stall, and a margin.
const DROPPED_AFTER: Duration = Duration::from_secs(45);

/// How long the abuser waits for a handshake.
const PATIENCE: Duration = Duration::from_secs(2);

/// Returns a read of `copies` copies of the large value. Requests with different numbers share no response.
pub(super) fn large_read(copies: usize, number: usize) -> Request {
    let mut operations = vec![watches::read_constant(); copies];
    operations.push(json!({ "KV": { "Verb": "get-tree", "Key": format!("app/nothing/{number}") } }));
    Request::put_json("/v1/txn", &Value::from(operations)).read_only().large()
}

async fn ask(run: &Run, agent: &Agent, request: &Request) -> io::Result<Connection> {
    let send = async {
        let mut connection = Connection::open(run, agent).await?;
        connection.send(request).await.map(|()| connection)
    };
    timeout(PATIENCE, send).await?
}

pub(super) async fn abuse(run: Rc<Run>, mut random: Random) {
    loop {
        rest(&run, random.millis(500..=8_000)).await;
        if run.is_over() {
            return;
        }
        let agent = &run.agents[any_agent(&run, &mut random)];
        let _spell = agent.slow_readers.begin();
        stall(&run, agent, &mut random).await;
        sleep(NOTICES_CLOSE).await;
    }
}

/// Asks for responses of mixed sizes until they exceed a small agent's budget, and reads none.
async fn stall(run: &Run, agent: &Agent, random: &mut Random) {
    let mut stalled = Vec::new();
    // The sockets absorb a part of each response, which grows with the window.
    let many = 220 + run.plan.driver.window_kib.min(256) / 2;
    let mut copies_left = random.pick(&[50, many, many]);
    for number in 1..=MAX_CONNECTIONS {
        let copies = (copies_left / 3).clamp(1, MAX_COPIES);
        copies_left = copies_left.saturating_sub(copies);
        stalled.push(ask(run, agent, &large_read(copies, number)).await);
        run.recorder.count("responses left unread");
        sleep(random.millis(0..=100)).await;
    }
    rest(run, random.pick(&[5, 20, 25, 45].map(Duration::from_secs))).await;
}

pub(super) async fn check_returned(run: &Rc<Run>) {
    for agent in run.agents.iter().filter(|agent| agent.slow_readers.has_held_since(Duration::ZERO)) {
        let result = Client::new(run).probe(agent, &large_read(MAX_COPIES, 0), DROPPED_AFTER).await;
        let failure = result.err().map(|failure| failure.to_string());
        run.require("limits/returns-memory", failure.is_none(), || {
            format!(
                "all clients are gone, but {} answers a large read with {}",
                agent.name,
                failure.unwrap_or_default()
            )
        });
    }
}
