//! Clients that compete for a lock.
//!
//! - `lock/exclusive`: two live sessions never hold the lock at once.
//! - `lock/kept`: in a calm period, a holder that renews its session keeps the lock, also across restarts.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use lictor_figures::Event;
use lictor_machine::time::{elapsed, sleep};
use serde_json::json;

use super::{Task, any_agent, rest};
use crate::random::Random;
use crate::simulation::client::Client;
use crate::simulation::http::Request;
use crate::simulation::measure;
use crate::simulation::run::Run;

const KEY: &str = "/v1/kv/app/lock";

/// The pause between the renewals of a session with a TTL of 10 s.
const RENEWAL: Duration = Duration::from_secs(2);

/// The sessions whose clients believe that they hold the lock, each with the time of its creation.
type Holders = Rc<RefCell<BTreeMap<String, Duration>>>;

pub(super) fn tasks(run: &Rc<Run>, random: &mut Random) -> Vec<Task> {
    let holders = Holders::default();
    (0..2).map(|_| Box::pin(compete(Client::new(run), Rc::clone(&holders), random.fork())) as Task).collect()
}

async fn compete(mut client: Client, holders: Holders, mut random: Random) {
    let run = Rc::clone(&client.run);
    let create = Request::put_json("/v1/session/create", &json!({ "TTL": "10s", "LockDelay": "1s" }));
    while !run.is_over() {
        sleep(random.millis(100..=2_000)).await;
        let agent = any_agent(&run, &mut random);
        let start = elapsed();
        let Ok(created) = client.call(agent, &create).await else { continue };
        let session = created.json()["ID"].as_str().unwrap_or_default().to_owned();

        let acquired = client.call(agent, &Request::put(format!("{KEY}?acquire={session}"), "")).await;
        if acquired.is_ok_and(|response| response.json() == true) {
            let others = holders.borrow().clone();
            holders.borrow_mut().insert(session.clone(), start);
            if others.is_empty() {
                run.recorder.count("checked lock/exclusive");
            }
            for (other, other_start) in others {
                check_exclusive(&mut client, agent, [&session, &other], start.min(other_start)).await;
            }
            hold(&mut client, agent, &session, start, random.within(1..=4)).await;
            holders.borrow_mut().remove(&session);
            release(&mut client, agent, &session, start).await;
        }
        // Otherwise, the session expires.
        let _ = client.call(agent, &Request::put(format!("/v1/session/destroy/{session}"), "")).await;
    }
}

/// Releases the lock. Records a loss if the session has ended first, or if the holder's agent is unavailable, so that the
/// lock can only end with its session.
async fn release(client: &mut Client, agent: usize, session: &str, start: Duration) {
    let run = Rc::clone(&client.run);
    let is_lost = match client.call(agent, &Request::put(format!("{KEY}?release={session}"), "")).await {
        Ok(response) => response.json() == false,
        // A client that gives up its request at a working agent abandons the lock.
        Err(_) => run.recorder.is_cut_off(agent),
    };
    // A restore frees the lock on purpose.
    if is_lost && !run.restores.has_held_since(start) {
        run.recorder.note(&run.agents[agent].name, format_args!("session {session} has lost its lock"));
        measure::observe(&run, Event::OtherLockLost);
    }
}

/// Checks that one of two sessions, whose clients held the lock at the same time, has ended.
async fn check_exclusive(client: &mut Client, agent: usize, sessions: [&str; 2], start: Duration) {
    let mut are_alive = true;
    for session in sessions {
        let info = client.call(agent, &Request::get(format!("/v1/session/info/{session}"))).await;
        are_alive &= info.is_ok_and(|response| response.json()[0]["ID"] == session);
    }
    // A restore can free the lock, and bring a session back.
    if !client.run.restores.has_held_since(start) {
        client
            .run
            .require("lock/exclusive", !are_alive, || format!("the live sessions {sessions:?} both hold the lock"));
    }
}

/// Renews the session `renewals` times, and checks that it keeps the lock.
async fn hold(client: &mut Client, agent: usize, session: &str, start: Duration, renewals: usize) {
    let run = Rc::clone(&client.run);
    run.recorder.count("locks acquired");
    for _ in 0..renewals {
        rest(&run, RENEWAL).await;
        let _ = client.call(agent, &Request::put(format!("/v1/session/renew/{session}"), "").read_only()).await;
        let Ok(read) = client.call(agent, &Request::get(KEY)).await else { continue };
        let is_kept = read.json()[0]["Session"] == session;
        if run.calm.has_lasted_since(start) && !run.agents[agent].is_overbooked_since(start) {
            run.require("lock/kept", is_kept, || {
                format!("no fault was in progress, but session {session} lost its lock")
            });
        }
        if !is_kept {
            return;
        }
    }
}
