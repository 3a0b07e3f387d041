//! Generates join requests with every form of address, and models their replies.

use std::net::{IpAddr, SocketAddr};

use lictor_core::api::{Error, Reply, Response};
use lictor_core::error::Busy;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use crate::world::kernel::host::address;
use crate::world::kernel::remote::outer_ip;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{OpenCall, World};

/// The number of addresses in a long request.
const MANY_ADDRESSES: usize = 256;
/// Maximum number of concurrent joins per agent and pool.
pub(super) const MAX_JOINS: usize = 64;
/// A host number that no plan of this workload uses.
const UNUSED_HOST: usize = 200;
/// The shortest possible timeout of a name lookup, allowing for a fast clock.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The target of an address in a join request.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Target {
    /// The agent that receives the request.
    Own,
    /// Another agent of the same datacenter.
    Local(IpAddr),
    /// A server of another datacenter.
    Remote(IpAddr),
    /// An address at which nothing listens.
    Nobody(IpAddr),
    /// A name that does not resolve.
    Unresolvable,
}

/// A join request.
#[derive(Clone, Debug)]
pub(super) struct Join {
    pub(super) wan: bool,
    /// The text of each address, with its target. No two addresses refer to the same agent.
    targets: Vec<(String, Target)>,
}

/// Formats an address as a user might write it. The notation is chosen at random.
fn spell(rng: &mut Rng, at: SocketAddr, name: &str) -> String {
    match rng.below(4) {
        0 => at.to_string(),
        1 => at.ip().to_string(),
        2 => name.to_owned(),
        _ => format!("{name}:{}", at.port()),
    }
}

impl Join {
    /// Generates a join request for the agent on `host`.
    pub(super) fn draw(rng: &mut Rng, world: &mut World, host: usize) -> Self {
        let (wan, here) = (rng.one_in(2), world.datacenter_number());
        let mut targets = Vec::new();
        if wan {
            let directory = world.remote_mut().map_or_default(|remote| remote.directory.clone());
            for (there, servers) in directory.iter().enumerate() {
                for (other, ip) in servers.iter().enumerate() {
                    let target = match (there == here, other == host) {
                        (true, true) => Target::Own,
                        (true, false) => Target::Local(*ip),
                        (false, _) => Target::Remote(*ip),
                    };
                    targets.push((spell(rng, SocketAddr::new(*ip, 8302), &format!("abroad-{there}-{other}")), target));
                }
            }
        } else {
            for (other, at) in world.hosts.iter().map(|host| host.config.gossip.address).enumerate() {
                let target = if other == host { Target::Own } else { Target::Local(at.ip()) };
                targets.push((spell(rng, at, &format!("host-{other}")), target));
            }
            // An explicit port replaces the default one.
            let own = world.hosts[host].address().ip();
            targets.push((format!("host-{host}:9"), Target::Nobody(own)));
            targets.push((
                (*rng.pick(&["::1", "[::1]", "[::1]:8301"])).to_owned(),
                Target::Nobody(std::net::Ipv6Addr::LOCALHOST.into()),
            ));
        }
        let unused = if wan { outer_ip(here, UNUSED_HOST, 0) } else { address(UNUSED_HOST, 0).ip() };
        targets.push((unused.to_string(), Target::Nobody(unused)));
        let names = ["unknown.invalid", "unknown.invalid:8301", "not a name", ""];
        targets.extend(names.map(|name| (name.to_owned(), Target::Unresolvable)));
        let share = rng.between(2, 6);
        targets.retain(|_| rng.one_in(share));
        if rng.one_in(15) {
            let count = MANY_ADDRESSES + rng.below(2) as usize;
            targets.resize(count, ("not a name".to_owned(), Target::Unresolvable));
        }
        Self { wan, targets }
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.targets.iter().map(|(text, _)| text.clone()).collect()
    }

    fn count(&self, is_such: fn(&Target) -> bool) -> usize {
        self.targets.iter().filter(|(_, target)| is_such(target)).count()
    }

    /// Returns whether `reply` is a valid reply to this join request. `is_burst` is true if the agent may have reached
    /// its limit of concurrent joins.
    pub(super) fn allows(&self, world: &World, call: &OpenCall, reply: &Reply, is_burst: bool) -> bool {
        let config = &world.hosts[call.host].config;
        if self.wan && !config.server {
            return matches!(reply, Err(Error::NotAServer));
        }
        if self.wan && config.wan.is_none() {
            return matches!(reply, Err(Error::NoWan));
        }
        // A join shares an unfinished attempt for the same address, which may have begun during a fault.
        let options = config.wan.as_ref().filter(|_| self.wan).map_or(&config.gossip.options, |wan| &wan.options);
        let longest_attempt = options.push_pull_timeout * 105 / 100;
        let began = Instant::ZERO + call.invoked.since(Instant::ZERO).saturating_sub(longest_attempt);
        let is_reliable = world.is_calm_since(began) && world.agents().count() == world.host_count();
        let may_time_out = world.now().since(call.invoked) >= RESOLVE_TIMEOUT && !is_reliable;
        let own = self.count(|target| *target == Target::Own);
        let local = self.count(|target| matches!(target, Target::Local(_)));
        let remote = self.count(|target| matches!(target, Target::Remote(_)));

        let least = if may_time_out { 0 } else { own + if is_reliable { local } else { 0 } };
        match reply {
            Ok(Response::Joined(0)) => self.targets.is_empty(),
            Ok(Response::Joined(count)) => (least..=own + local + remote).contains(count),
            Err(Error::JoinFailed(errors)) => {
                let is_explained = |(text, target): &(String, Target)| {
                    let (unresolved, unreachable) = (format!("Failed to resolve {text}: "), "Failed to join ");
                    errors.iter().any(|error| match target {
                        _ if may_time_out && error.starts_with(&unresolved) => true,
                        Target::Own => false,
                        Target::Unresolvable => error.starts_with(&unresolved) && error.ends_with("no such host"),
                        Target::Local(ip) | Target::Remote(ip) | Target::Nobody(ip) => {
                            error.starts_with(&format!("{unreachable}{ip}: "))
                        }
                    })
                };
                least == 0
                    && !errors.is_empty()
                    && errors.len() == self.targets.len()
                    && self.targets.iter().all(is_explained)
            }
            Err(Error::Busy { what: Busy::Joins, limit }) => is_burst && *limit == MAX_JOINS as u64,
            _ => false,
        }
    }
}
