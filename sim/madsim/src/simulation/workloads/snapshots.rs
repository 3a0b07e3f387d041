//! An operator who saves snapshots, and sometimes restores the last one.
//!
//! - `snapshot/saved`: in a calm period without restarts, a save succeeds.
//! - `snapshot/intact`: a snapshot that an agent has sent completely is a valid archive.
//! - `snapshot/restored`: a healthy cluster accepts its own snapshot.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flate2::read::GzDecoder;
use lictor_machine::time::elapsed;

use super::keys::now;
use super::{any_agent, rest};
use crate::random::Random;
use crate::simulation::client::{Client, Failure};
use crate::simulation::give_up::GiveUp;
use crate::simulation::http::Request;
use crate::simulation::run::Run;

const ROUTE: &str = "/v1/snapshot";

pub(super) async fn back_up(run: Rc<Run>, mut random: Random) {
    loop {
        let mut client = Client::new(&run);
        rest(&run, random.millis(2_000..=20_000)).await;
        if run.is_over() {
            return;
        }
        let agent = any_agent(&run, &mut random);
        let request = Request::get(ROUTE).by_operator().large();
        if let Some(give_up) = GiveUp::draw(&run, &request) {
            let _ = client.give_up(&run.agents[agent], &request, give_up).await;
        }
        let start = elapsed();
        // A restart cuts a download off, like any stream.
        let saved = client.probe(&run.agents[agent], &request, Duration::from_secs(30)).await;
        if run.calm.has_lasted_since(start)
            && !run.has_restart_since(start)
            && !run.agents[agent].is_overbooked_since(start)
        {
            let failure = saved.as_ref().err().map(ToString::to_string);
            run.require("snapshot/saved", failure.is_none(), || {
                format!(
                    "no fault was in progress, but n{} answered `{request}` with {}",
                    agent + 1,
                    failure.unwrap_or_default()
                )
            });
        }
        let Ok(archive) = saved else { continue };
        let is_intact = io::copy(&mut GzDecoder::new(&archive.body[..]), &mut io::sink()).is_ok();
        run.require("snapshot/intact", is_intact, || {
            format!("the snapshot from n{} is not a valid archive", agent + 1)
        });

        // A restore is a disturbance, which must end with the fault phase.
        if random.one_in(5) && run.recorder.plan_time() < run.plan.duration {
            restore(&mut client, any_agent(&run, &mut random), archive.body, start).await;
        }
    }
}

/// Restores an archive whose download began at `saved_at`.
async fn restore(client: &mut Client, agent: usize, archive: Bytes, saved_at: Duration) {
    let run = Rc::clone(&client.run);
    let _disturbance = run.calm.disturb();
    let spell = run.restores.begin();
    run.recorder.note(&run.agents[agent].name, "the operator restores a snapshot");
    let (restore, period) = {
        let mut keys = run.keys.borrow_mut();
        keys.discarded.push((saved_at, Duration::MAX));
        (keys.history.begin_restore(now()), keys.discarded.len() - 1)
    };

    match client.call(agent, &Request::put(ROUTE, archive).by_operator().read_only()).await {
        Ok(_) => {
            run.recorder.count("checked snapshot/restored");
            let mut keys = run.keys.borrow_mut();
            keys.history.end_restore(now(), restore);
            keys.discarded[period].1 = elapsed();
        }
        Err(failure) => {
            let is_rejected = matches!(&failure, Failure::Status(response) if response.status == 400);
            run.require("snapshot/restored", !is_rejected, || {
                format!("the cluster refuses its own snapshot: {failure}")
            });
            // The restore may still take effect.
            std::mem::forget(spell);
        }
    }
}
