//! Clients that mirror the shared keys with a change stream.
//!
//! - `stream/ordered`: indexes never decrease, except in a reset.
//! - `stream/stays-open`: in a calm period without restarts, a stream whose client reads does not end.
//! - `stream/converges`: in the end, the mirror equals the store.

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use bytes::BytesMut;
use lictor_machine::time::{elapsed, sleep, timeout};
use serde::Deserialize;

use super::keys::SHARED;
use super::{Task, any_agent};
use crate::random::Random;
use crate::simulation::client::Client;
use crate::simulation::give_up;
use crate::simulation::http::{Connection, Request};
use crate::simulation::run::Run;

/// How long a client waits for an event. Heartbeats pause while the stream waits for memory.
const SILENCE: Duration = Duration::from_secs(90);

/// A part that arrives this long after the previous one is no backlog, so the stream was still open at the previous one.
const GAP: Duration = Duration::from_millis(500);

/// How long the mirror may differ from the store after the run is over. Other clients may still be writing at first.
const CONVERGENCE: Duration = Duration::from_secs(120);

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Event {
    r#type: String,
    more: bool,
    index: u64,
    cursor: Option<String>,
    keys: Vec<Version>,
    deleted_keys: Vec<String>,
    error: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Version {
    key: String,
    modify_index: u64,
}

/// The reason why a client closes its stream.
enum End {
    /// The run is over, and the mirror equals the store.
    Converged,
    GivenUp,
}

/// A client's copy of the shared keys.
struct Mirror {
    client: Client,
    /// The modify index of each key.
    keys: BTreeMap<String, u64>,
    index: u64,
    cursor: Option<String>,
    /// The latest time at which the current stream was certainly open, or `None` if it has not opened.
    open_at: Option<Duration>,
    /// The time of the first comparison with the store.
    compared_since: Option<Duration>,
}

pub(super) fn tasks(run: &Rc<Run>, random: &mut Random) -> Vec<Task> {
    run.agents.iter().map(|agent| Box::pin(mirror(Client::new(run), agent.number, random.fork())) as Task).collect()
}

/// Follows the agent `home`, and after some interruptions resumes at another one.
async fn mirror(client: Client, home: usize, mut random: Random) {
    let run = Rc::clone(&client.run);
    let mut mirror =
        Mirror { client, keys: BTreeMap::new(), index: 0, cursor: None, open_at: None, compared_since: None };
    loop {
        let agent = &run.agents[if random.one_in(4) { any_agent(&run, &mut random) } else { home }];
        let asked_at = elapsed();
        let error = match mirror.follow(agent.number).await {
            Ok(End::Converged) => return,
            Ok(End::GivenUp) => {
                mirror.open_at = None;
                run.recorder.count("change streams given up");
                continue;
            }
            Err(error) => error,
        };
        let has_opened = mirror.open_at.is_some();
        let start = mirror.open_at.take().unwrap_or(asked_at);
        run.recorder.note(&agent.name, format_args!("a change stream has ended: {error}"));

        let may_be_refused = agent.slow_readers.has_held_since(start) || agent.is_overbooked_since(start);
        if run.calm.has_lasted_since(start) && !run.has_restart_since(start) && (has_opened || !may_be_refused) {
            let text = format!("no fault was in progress, but a change stream of {} has ended: {error}", agent.name);
            run.recorder.fail("stream/stays-open", text);
        }
        sleep(random.millis(100..=1_000)).await;
    }
}

impl Mirror {
    /// Applies a stream's events, until the client closes the stream.
    async fn follow(&mut self, agent: usize) -> io::Result<End> {
        let mut previous_at = elapsed();
        let run = Rc::clone(&self.client.run);
        let resumption = self.cursor.as_ref().map_or_default(|cursor| format!("&cursor={cursor}"));
        let open = async {
            let mut connection = Connection::open(&run, &run.agents[agent]).await?;
            connection.send(&Request::get(format!("/v1/changes?prefix={SHARED}&heartbeat=1s{resumption}"))).await?;
            let head = connection.read_head().await?;
            if head.status == 200 {
                Ok(connection)
            } else {
                Err(io::Error::other(connection.read_body(head).await?.to_string()))
            }
        };
        let mut connection = timeout(SILENCE, open).await??;
        self.open_at = Some(previous_at);

        let mut text = BytesMut::new();
        let mut parts = Vec::new();
        loop {
            let part = timeout(SILENCE, connection.read_part()).await??;
            let part = part.ok_or_else(|| io::Error::other("the agent has ended the response"))?;
            if elapsed() - previous_at >= GAP {
                self.open_at = Some(previous_at);
                if run.calm.has_lasted_since(previous_at) {
                    run.recorder.count("checked stream/stays-open");
                }
            }
            if give_up::is_due(&run) {
                return Ok(End::GivenUp);
            }
            previous_at = elapsed();
            let has_line_end = part.contains(&b'\n');
            text.extend_from_slice(&part);
            while let Some(end) = has_line_end.then(|| text.iter().position(|byte| *byte == b'\n')).flatten() {
                let event: Event = serde_json::from_slice(&text.split_to(end + 1))?;
                match event.r#type.as_str() {
                    "error" => return Err(io::Error::other(event.error)),
                    "heartbeat" if run.is_over() && self.equals_store(agent).await => return Ok(End::Converged),
                    _ => self.collect(event, &mut parts),
                }
            }
        }
    }

    /// Adds an event to the `parts` of an update, and applies the update if it is complete.
    fn collect(&mut self, event: Event, parts: &mut Vec<Event>) {
        if event.r#type != "part" {
            parts.clear();
        }
        let is_complete = !event.more;
        let index = event.index;
        parts.push(event);
        if !is_complete {
            return;
        }

        let previous = self.index;
        match parts[0].r#type.as_str() {
            "state" | "reset" => self.keys.clear(),
            _ => self.client.run.require("stream/ordered", index >= previous, || {
                format!("a change stream went back from index {previous} to {index} without a reset")
            }),
        }
        for part in parts.drain(..) {
            self.keys.extend(part.keys.into_iter().map(|version| (version.key, version.modify_index)));
            self.keys.retain(|key, _| !part.deleted_keys.contains(key));
            self.cursor = part.cursor.or(self.cursor.take());
        }
        self.index = index;
    }

    async fn equals_store(&mut self, agent: usize) -> bool {
        let Ok(listing) = self.client.call(agent, &Request::get(format!("/v1/kv/{SHARED}?recurse")).large()).await
        else {
            return false;
        };
        let versions: Vec<Version> = serde_json::from_slice(&listing.body).unwrap_or_default();
        let store: BTreeMap<String, u64> =
            versions.into_iter().map(|version| (version.key, version.modify_index)).collect();
        let is_equal = store == self.keys;
        if is_equal || elapsed() - *self.compared_since.get_or_insert_with(elapsed) > CONVERGENCE {
            let mirror = &self.keys;
            self.client.run.require("stream/converges", is_equal, || {
                format!("a mirror has {mirror:?}, but the store has {store:?}")
            });
        }
        is_equal
    }
}
