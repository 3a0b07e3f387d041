//! Applies the [rules for peers](lictor_core::trust) before an agent starts, so that it never runs cut off from its cluster.

use std::net::IpAddr;

use lictor_core::config::DefaultPolicy;
use lictor_core::gossip::Networks;
use lictor_core::migration::survey::LastUser;
use lictor_core::trust::{Enforcement, Pool, Rejection, Stored, Trust};

use super::Plan;

impl Plan {
    /// Returns the rules for the agent's peers.
    pub(crate) fn trust(&self) -> Trust {
        let joins_wan = self.wan.as_ref().is_some_and(|wan| !wan.start_join.is_empty());
        let has_remote_servers = self.directory.stored.has_remote_servers || joins_wan;
        self.planned_config().trust(Stored { has_remote_servers, ..self.directory.stored })
    }

    /// Returns how far TLS authenticates this agent's peers. A certificate proves nothing if anyone can request one.
    pub(super) fn tls_enforcement(&self) -> Enforcement {
        let has_enforced_key = self.has_keyring() && self.core.gossip.encryption.verify_incoming;
        let limit =
            if self.issues_without_token() && !has_enforced_key { Enforcement::Pending } else { Enforcement::On };
        self.tls.enforcement().min(limit)
    }

    fn issues_without_token(&self) -> bool {
        let acl = &self.core.acl;
        self.tls.issued_lifetime.is_some() && !(acl.is_on() && acl.by_default == DefaultPolicy::Deny)
    }

    /// Checks that a server has a reason to trust the other servers that it needs, and the agents that it certifies.
    pub(crate) fn check_peers(&self) -> Result<(), String> {
        let trust = self.trust();
        if self.issues_without_token() && trust.is_open_to_private_networks() {
            return Err(
                "auto_encrypt.allow_tls would issue a certificate to any host that reaches the server port: enforce a \
                        gossip key (encrypt), set acl.default_policy to deny, or list the agents' networks in \
                        serf_lan_allowed_cidrs"
                    .to_owned(),
            );
        }

        let (others, list) = match trust.unmet_need() {
            None => return Ok(()),
            Some(Pool::Lan) => ("other servers", "agents' networks in serf_lan_allowed_cidrs"),
            Some(Pool::Wan) => ("servers in other datacenters", "servers' networks in serf_wan_allowed_cidrs"),
        };
        Err(format!(
            "the default ACL policy is deny, and this server has or expects {others}, but any host could join as a server \
             and receive all tokens. Set a gossip key (encrypt), enable TLS (verify_incoming), or list the {list}. See \
             docs/guide/security.md"
        ))
    }

    /// Fails if an agent would begin to advertise a public address although its peers accept only private ones. An agent
    /// that may have had such an address before keeps it, and gets a warning.
    pub(crate) fn check_advertised(&self, warnings: &mut Vec<String>) -> Result<(), String> {
        let config = self.planned_config();
        let trust = self.trust();
        let lan = [config.gossip.address, config.address].map(|address| (Pool::Lan, address.ip()));
        let wan = config.wan.map(|wan| (Pool::Wan, wan.address.ip()));
        let is_public = |(pool, ip): &(Pool, IpAddr)| trust.check_address(*pool, *ip) == Err(Rejection::Public(*pool));
        let Some((pool, address)) = lan.into_iter().chain(wan).find(is_public) else { return Ok(()) };

        let (setting, why) =
            (if pool == Pool::Lan { "advertise_addr" } else { "advertise_addr_wan" }, Rejection::Public(pool));
        let was_private =
            pool == Pool::Lan && self.directory.address.is_some_and(|last| Networks::Private.contains(last));
        if self.directory.last_user == LastUser::Nobody || was_private {
            return Err(format!("cannot advertise {address}, because {why}. Or set {setting} to a private address"));
        }
        warnings.push(format!("other agents ignore this agent at {address}, because {why}"));
        Ok(())
    }
}
