//! A monitoring system that reads pages, metrics and members.
//!
//! - `members/advertised`: a live client agent is never listed without the settings that it advertises. Otherwise, an
//!   agent that died just then would be treated by the defaults.

use std::rc::Rc;

use lictor_machine::time::sleep;
use serde_json::Value;

use super::any_agent;
use crate::random::Random;
use crate::simulation::client::Client;
use crate::simulation::http::Request;
use crate::simulation::run::Run;
use crate::simulation::settings::{self, RECONNECT_TIMEOUT};

pub(super) async fn monitor(run: Rc<Run>, mut random: Random) {
    let mut client = Client::new(&run);
    let longest_pause = random.pick(&[100, 500]);
    while !run.is_over() {
        let agent = any_agent(&run, &mut random);
        if random.one_in(10) {
            let target = random.pick(&["/v1/agent/metrics", "/v1/agent/self", "/v1/catalog/nodes", "/ui/dc1/services"]);
            let _ = client.call(agent, &Request::get(target).large()).await;
        } else if let Ok(response) = client.call(agent, &Request::get("/v1/agent/members?all-tags")).await {
            check_members(&run, agent, &response.json());
        }
        sleep(random.millis(0..=longest_pause)).await;
    }
}

fn check_members(run: &Run, observer: usize, members: &Value) {
    for member in members.as_array().into_iter().flatten().filter(|member| member["Status"] == 1) {
        let Some(agent) = run.agents.iter().find(|agent| member["Name"] == agent.name) else { continue };
        if !agent.is_server && settings::user_files(run, agent).is_empty() {
            run.require("members/advertised", member["Tags"]["rc_tm"] == RECONNECT_TIMEOUT, || {
                format!(
                    "n{} lists {} as alive, but without its `advertise_reconnect_timeout`",
                    observer + 1,
                    agent.name
                )
            });
        }
    }
}
