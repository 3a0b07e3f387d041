//! The operator, who sets the cluster up, supervises its processes, and sees it recover.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use lictor_machine::time::{elapsed, sleep};
use lictor_sim::stats::span;
use serde_json::{Value, json};

use super::agent::Agent;
use super::client::Client;
use super::http::Request;
use super::run::Run;
use super::workloads;
use crate::layout::CLIENT_TOKEN;

/// How long a cluster may take to form, or to recover once no fault is left. Gossip retries a failed member every 30 s.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// The timeout of the operator's requests, and the pause between attempts.
const TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(250);

/// The pause before systemd restarts an agent that could not start.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// The rules of the clients' token.
const CLIENT_RULES: &str = r#"
    key_prefix "app/" { policy = "write" }
    service_prefix "app-" { policy = "write" }
    session_prefix "" { policy = "write" }
    node_prefix "" { policy = "read" }
    agent_prefix "" { policy = "read" }
"#;

/// Waits until the cluster has formed, and creates what the clients need.
pub(super) async fn set_up(run: &Rc<Run>) {
    let mut client = Client::new(run);
    while let Err(problem) = check_health(&mut client).await {
        run.require("start/cluster-forms", elapsed() < RECOVERY_TIMEOUT, || {
            format!("{} after the agents started, {problem}", span(elapsed()))
        });
        sleep(PAUSE).await;
    }

    let policy = json!({ "Name": "clients", "Rules": CLIENT_RULES });
    let token = json!({ "SecretID": CLIENT_TOKEN, "Policies": [{ "Name": "clients" }] });
    let access = [Request::put_json("/v1/acl/policy", &policy), Request::put_json("/v1/acl/token", &token)];
    let requests = access.into_iter().filter(|_| run.plan.driver.acl).chain(workloads::initial_data(run));
    for request in requests {
        let result = client.probe(&run.agents[0], &request.clone().by_operator(), RECOVERY_TIMEOUT).await;
        if let Err(failure) = result {
            run.recorder.fail("start/cluster-forms", format!("the new cluster answered `{request}` with {failure}"));
        }
    }
    // The followers learn of the last commit with the next heartbeat.
    sleep(TIMEOUT / 2).await;
    run.calm.settle();
}

/// Begins a calm period whenever the cluster has recovered, and checks that it does so in time.
pub(super) async fn watch_recovery(run: Rc<Run>) {
    loop {
        sleep(PAUSE).await;
        let Some(since) = run.calm.recovering_since() else { continue };
        let health = check_health(&mut Client::new(&run)).await;
        if run.calm.recovering_since() != Some(since) {
            continue;
        }
        if let Err(problem) = health {
            if elapsed() - since > RECOVERY_TIMEOUT {
                run.recorder
                    .fail("recovery/cluster", format!("{} after the last fault, {problem}", span(elapsed() - since)));
            }
            continue;
        }
        run.recorder.count("checked recovery/cluster");
        run.recorder.note("", "the cluster has recovered");
        run.calm.settle();
    }
}

/// Checks that each agent serves, and regards all others as healthy. The error describes the first problem.
async fn check_health(client: &mut Client) -> Result<(), String> {
    let run = Rc::clone(&client.run);
    let count = |list: &Value, is_good: &dyn Fn(&Value) -> bool| {
        list.as_array().into_iter().flatten().filter(|item| is_good(item)).count()
    };
    for agent in &run.agents {
        let name = &agent.name;
        ask(client, agent, Request::get("/v1/agent/ready")).await?;
        let members = ask(client, agent, Request::get("/v1/agent/members")).await?;
        let alive = count(&members, &|member| member["Status"] == 1);
        if alive < run.agents.len() {
            return Err(format!("{name} lists only {alive} of {} members as alive", run.agents.len()));
        }
        ask(client, agent, Request::put("/v1/kv/operator/probe", "")).await?;
    }

    let health = ask(client, &run.agents[0], Request::get("/v1/operator/autopilot/health")).await?;
    let voters = count(&health["Servers"], &|server| server["Healthy"] == true && server["Voter"] == true);
    if voters < run.plan.servers {
        return Err(format!("only {voters} of {} servers are healthy voters", run.plan.servers));
    }
    let checks = ask(client, &run.agents[0], Request::get("/v1/health/state/passing")).await?;
    let nodes = count(&checks, &|check| check["CheckID"] == "serfHealth");
    if nodes < run.agents.len() {
        return Err(format!("only {nodes} of {} nodes are healthy in the catalog", run.agents.len()));
    }
    Ok(())
}

async fn ask(client: &mut Client, agent: &Agent, request: Request) -> Result<Value, String> {
    let request = request.by_operator();
    let result = client.probe(agent, &request, TIMEOUT).await;
    result
        .map(|response| response.json())
        .map_err(|failure| format!("{} answered `{request}` with {failure}", agent.name))
}

/// Returns the number of a server that calls itself the leader.
pub(super) async fn find_leader(run: &Rc<Run>) -> Option<usize> {
    // A fault should start on time.
    let limit = Duration::from_millis(50) + 12 * Duration::from_micros(run.plan.driver.latency_us);
    let claims = run.agents.iter().filter(|agent| agent.is_server).map(async |agent| {
        let response =
            Client::new(run).probe(agent, &Request::get("/v1/status/leader").by_operator(), limit).await.ok()?;
        response.json().as_str()?.starts_with(&format!("{}:", agent.host.ip())).then_some(agent.number)
    });
    join_all(claims).await.into_iter().flatten().next()
}

/// Checks that no agent exits by itself, or exceeds its connection limit.
pub(super) async fn supervise(run: Rc<Run>) {
    // Half of the open files are for HTTP. The reserves for probes and for urgent requests come on top.
    let regular = run.plan.driver.open_files as usize / 2;
    let most_connections = regular + 16 + (regular / 32).max(4);
    loop {
        sleep(Duration::from_millis(100)).await;
        for agent in &run.agents {
            let open = agent.host.connections(run.port());
            run.require("limits/connections", open <= most_connections, || {
                format!("{} has {open} HTTP connections, but its limit is {most_connections}", agent.name)
            });
            if agent.outages.is_active() {
                continue;
            }
            run.recorder.count("checked agent/keeps-running");
            if !agent.host.is_running() {
                handle_exit(&run, agent);
            }
        }
    }
}

fn handle_exit(run: &Run, agent: &Agent) {
    let name = &agent.name;
    let last_words = run.recorder.last_words(agent.host);
    let has_users_settings = !run.configs.is_empty() || !run.plan.settings.is_empty();
    if agent.started_at.get() < PAUSE && has_users_settings {
        let message = super::settings::with_original_names(run, agent, last_words.trim_start_matches("==> "));
        run.recorder.refuse(format!("{name} does not start with this configuration: {message}"));
    }
    // An agent needs some disk space to start.
    if !agent.full_disks.has_held_since(agent.started_at.get()) || !last_words.contains("No space left") {
        let status = agent.host.exit_status().unwrap_or_default();
        run.recorder.fail("agent/keeps-running", format!("{name} has exited with status {status}: {last_words}"));
    }
    if elapsed() >= agent.started_at.get() + RESTART_PAUSE {
        let _disturbance = run.calm.disturb();
        run.recorder.count("starts that failed on a full disk");
        agent.start();
    }
}
