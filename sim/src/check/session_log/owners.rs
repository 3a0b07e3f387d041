//! Checks that the leader destroys a session on its own only if another agent has taken the name of the session's agent.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::{Request, Response, session};
use lictor_core::case::{same_name, without_case};
use lictor_core::config::Config;
use lictor_core::id::{PeerId, SessionId};

use crate::check::CheckOutcome;
use crate::require;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::exempts;

/// The sessions that clients have asked to destroy, in any datacenter.
#[derive(Debug, Default)]
struct Requested(BTreeSet<SessionId>);

/// The agents to which sessions belong. All names are lowercase.
#[derive(Debug, Default)]
pub(super) struct Owners {
    /// The agent that has last started under each name.
    newest: BTreeMap<String, PeerId>,
    /// The name and the ID of the agent, for each session that a client has created for its agent's node.
    sessions: BTreeMap<SessionId, (String, PeerId)>,
    /// The names that a returned machine has claimed since their newest agent started. That machine's write waits at the
    /// leader, and takes the name if the newest agent goes down.
    claimed: BTreeSet<String>,
}

impl Owners {
    pub(super) fn handle_start(&mut self, config: &Config) {
        let name = without_case(&config.name).into_owned();
        self.sessions.retain(|_, (node, agent)| *node != name || *agent == config.id);
        if self.newest.insert(name.clone(), config.id) != Some(config.id) {
            self.claimed.remove(&name);
        }
    }

    /// Records the replaced machines that have returned, and the agents of a second cluster that have the name of a stopped
    /// agent.
    pub(super) fn observe_rivals(&mut self, world: &World) {
        self.claimed.extend(world.returned_names().map(|node| without_case(node).into_owned()));

        let Some(neighbor) = world.border.neighbor() else { return };
        for (host, _) in neighbor.agents() {
            let config = &neighbor.hosts[host].config;
            if world.agents().all(|(own, _)| world.hosts[own].config.name != config.name) {
                self.handle_start(config);
            }
        }
    }

    pub(super) fn handle_request(world: &World, request: &Request) {
        if let Request::Session(session::Request::Destroy { id }) = request {
            world.record.shared.lock::<Requested>().0.extend(SessionId::parse(id));
        }
    }

    pub(super) fn handle_answer(&mut self, world: &World, call: &OpenCall, answer: &Answer) {
        let Answer::Reply(Ok(Response::SessionCreated(id))) = answer else { return };
        if call.remote.is_some() || call.call.datacenter.is_some() || !call.call.request.means_this_agent() {
            return;
        }

        let config = &world.hosts[call.host].config;
        let name = without_case(&config.name).into_owned();
        if self.newest.get(&name) == Some(&config.id) {
            self.sessions.insert(*id, (name, config.id));
        }
    }

    /// Checks a session that an entry has destroyed before its TTL ended.
    pub(super) fn check_destroyed(&self, world: &World, id: SessionId) -> CheckOutcome {
        let Some((name, agent)) = self.sessions.get(&id) else { return Ok(()) };
        let is_down = || world.agents().all(|(host, _)| world.hosts[host].config.id != *agent);
        let is_taken = self.claimed.contains(name) && is_down();
        require!(
            world.record.shared.lock::<Requested>().0.contains(&id)
                || exempts("session/stays-with-its-agent", is_taken || has_kept_name(world, name, *agent)),
            "session/stays-with-its-agent",
            [Subject::session(id)],
            "session {id} was destroyed, although no client asked for that and no other agent has taken its node's name"
        );
        Ok(())
    }
}

/// Returns whether an earlier agent runs under `name`, and no server has admitted the `newcomer` in its place.
fn has_kept_name(world: &World, name: &str, newcomer: PeerId) -> bool {
    let others =
        || world.agents().map(|(host, agent)| (&world.hosts[host].config, agent)).filter(|(it, _)| it.id != newcomer);
    let id = newcomer.0.to_string();
    let is_admitted =
        others().any(|(config, agent)| config.server && agent.gossip().members().any(|it| it.id() == Some(&id)));
    !is_admitted && others().any(|(config, _)| same_name(&config.name, name))
}
