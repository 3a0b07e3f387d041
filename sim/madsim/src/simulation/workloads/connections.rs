//! Abusers of the connection limit. `http/served` checks that their neighbours are served, and the operator checks that
//! the limit holds. These rules are the opposites:
//!
//! - `limits/keeps-idle-connections`: far below the limit, an agent closes no idle connection.
//! - `limits/admits`, `limits/leaves-room`: an address gets a fair number of busy connections, but at most three quarters.
//! - `limits/returns-connections`: an agent closes its end of every connection that a client has closed.

use std::any::Any;
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use lictor_machine::time::{elapsed, sleep, timeout};

use super::{NOTICES_CLOSE, any_agent, rest, slow_readers};
use crate::plan::Workload;
use crate::random::Random;
use crate::simulation::agent::Agent;
use crate::simulation::client::Client;
use crate::simulation::http::{Connection, Request, connect};
use crate::simulation::run::Run;

/// How long an abuser waits for a handshake or a response.
const PATIENCE: Duration = Duration::from_secs(2);

/// The number of leaked connections that a client keeps. That is more than a small agent allows.
const MAX_LEAKED: usize = 400;

/// The most connections that a hoarder opens. That is more than a small agent allows.
const MAX_HOARDED: usize = 280;

/// A key that never exists.
const UNCHANGING: &str = "/v1/kv/app/unchanging";

/// A program on the clients' own host that forgets to close its connections.
pub(super) async fn leak(run: Rc<Run>, mut random: Random) {
    while !run.is_over() {
        let agent = &run.agents[any_agent(&run, &mut random)];
        if random.one_in(3) {
            keep_a_few(&run, agent, random.millis(1_000..=10_000)).await;
            continue;
        }
        let end = elapsed() + random.millis(5_000..=25_000);
        let longest_pause = random.pick(&[40, 100]);
        let mut leaked = VecDeque::new();
        while elapsed() < end && !run.is_over() {
            if let Ok(Ok(connection)) = timeout(PATIENCE, open_and_forget(&run, agent, &mut random)).await {
                run.recorder.count("connections leaked");
                leaked.push_back(connection);
                leaked.drain(..leaked.len().saturating_sub(MAX_LEAKED));
            }
            sleep(random.millis(1..=longest_pause)).await;
        }
        drop(leaked);
        rest(&run, random.millis(1_000..=5_000)).await;
    }
}

/// Opens a connection that stays silent, idle, or in the middle of a request.
async fn open_and_forget(run: &Run, agent: &Agent, random: &mut Random) -> io::Result<Box<dyn Any>> {
    match random.below(25) {
        0 => {
            let mut connection = Connection::open(run, agent).await?;
            connection.send_bytes(b"GET /v1/status/le").await?;
            Ok(Box::new(connection))
        }
        1..10 => Ok(Box::new(open_idle(run, agent).await?)),
        _ => Ok(Box::new(connect(run, agent).await?)),
    }
}

async fn open_idle(run: &Run, agent: &Agent) -> io::Result<Connection> {
    let mut connection = Connection::open(run, agent).await?;
    let response = connection.exchange(&Request::get("/v1/agent/members")).await?;
    if response.closes { Err(io::Error::other(response.to_string())) } else { Ok(connection) }
}

async fn keep_a_few(run: &Run, agent: &Agent, length: Duration) {
    let start = elapsed();
    let opened = join_all((0..5).map(|_| timeout(PATIENCE, open_idle(run, agent)))).await;
    let mut idle: Vec<Connection> = opened.into_iter().flatten().flatten().collect();
    rest(run, length).await;

    let is_crowded = agent.hoarders.has_held_since(start);
    if run.calm.has_lasted_since(start) && !agent.restarts.has_held_since(start) && !is_crowded {
        run.require("limits/keeps-idle-connections", idle.iter_mut().all(Connection::is_open), || {
            format!("{} has closed an idle connection, although it is far below its limit", agent.name)
        });
    }
}

/// A program on another host that opens as many blocking queries as it can.
pub(super) async fn hoard(run: Rc<Run>, mut random: Random) {
    loop {
        rest(&run, random.millis(1_000..=8_000)).await;
        if run.is_over() {
            return;
        }
        let agent = &run.agents[any_agent(&run, &mut random)];
        let start = elapsed();
        let Ok(current) = Client::new(&run).probe(agent, &Request::get(UNCHANGING), PATIENCE).await else { continue };
        let _spell = agent.hoarders.begin();
        agent.hoarded_since.set(start);

        let query = Request::get(UNCHANGING).after(current.index, Duration::from_secs(60));
        let block = async |number: u32| {
            sleep(Duration::from_millis(5) * number).await;
            let open = async {
                let mut connection = Connection::open(&run, agent).await?;
                connection.send(&query).await.map(|()| connection)
            };
            timeout(PATIENCE, open).await.ok()?.ok()
        };
        let wanted = if run.plan.driver.open_files as usize / 2 < MAX_HOARDED { MAX_HOARDED } else { 40 };
        let mut hoarded: Vec<Connection> =
            join_all((0..wanted as u32).map(block)).await.into_iter().flatten().collect();
        sleep(PATIENCE).await;
        hoarded.retain_mut(|connection| connection.read_head().now_or_never().is_none());
        check_admitted(&run, agent, start, hoarded.len(), wanted);

        rest(&run, random.millis(1_000..=10_000)).await;
        run.recorder.note(&agent.name, format_args!("a hoarder closes its {} connections", hoarded.len()));
        drop(hoarded);
        sleep(NOTICES_CLOSE).await;
    }
}

fn check_admitted(run: &Run, agent: &Agent, start: Duration, admitted: usize, wanted: usize) {
    if admitted < wanted {
        run.recorder.count("hoarders that reached a limit");
    }
    // An address may take three quarters of the limit, but it displaces only an address with more connections.
    let share = run.plan.driver.open_files as usize / 10;
    // The slow readers have the hoarder's address.
    let unread = if agent.slow_readers.has_held_since(start) { slow_readers::MAX_CONNECTIONS } else { 0 };
    let downloads = usize::from(run.plan.workloads.contains(&Workload::SlowReaders));
    let fair = wanted.min(share.saturating_sub(unread + downloads));
    if run.calm.has_lasted_since(start) && !run.has_restart_since(start) {
        let is_lowered =
            agent.has_recursors.get() && agent.limit_lowered_at.get() < Some(start.saturating_sub(PATIENCE));
        let limit = run.plan.driver.open_files as usize * if is_lowered { 3 } else { 4 } / 8;
        run.require("limits/leaves-room", admitted <= limit * 3 / 4, || {
            format!(
                "{} lets one address hold {admitted} connections, but its whole limit is at most {limit}",
                agent.name
            )
        });
        run.require("limits/admits", admitted >= fair, || {
            format!("{} holds only {admitted} of {wanted} blocking queries from one address", agent.name)
        });
    }
}

pub(super) async fn check_returned(run: &Run) {
    // An agent notices a dead peer only when it next writes, and a blocking query may be silent for a minute.
    let deadline = elapsed() + Duration::from_secs(90);
    for agent in &run.agents {
        while agent.host.connections(run.port()) > 0 && elapsed() < deadline {
            sleep(Duration::from_millis(100)).await;
        }
        let open = agent.host.connections(run.port());
        run.require("limits/returns-connections", open == 0, || {
            format!("all clients have closed their connections, but {} still has {open} open", agent.name)
        });
    }
}
