//! Decides which hosts an agent accepts as peers.
//!
//! An enforced gossip key or enforced TLS authenticates peers. Without either, only a peer's address tells anything:
//!
//! - The ports between agents accept only private networks. A list of networks replaces that default, and also applies to
//!   authenticated peers.
//! - Under default deny, a private network is no reason to trust a server, because every server receives all tokens. A
//!   server without a reason admits no other server, and does not start if it has or expects one.
//!
//! A running cluster enables a key or TLS in steps. A server that already needs other servers talks to them meanwhile, but
//! gives its log to no new server.

use std::net::IpAddr;

use crate::gossip::{Network, Networks};

/// The progress of enabling a gossip key or TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Enforcement {
    /// The agent has no such credential.
    #[default]
    Off,
    /// The agent has the credential, but still accepts peers without it.
    Pending,
    /// The agent requires the credential on incoming traffic.
    On,
}

impl Enforcement {
    /// Returns the state of a credential that the agent may have and may require of others.
    #[must_use]
    pub const fn new(is_present: bool, is_required: bool) -> Self {
        match (is_present, is_required) {
            (false, _) => Self::Off,
            (true, false) => Self::Pending,
            (true, true) => Self::On,
        }
    }
}

/// A group of peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pool {
    /// The agents of this datacenter.
    Lan,
    /// The servers of all datacenters.
    Wan,
}

/// The reason why an agent ignores a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.reason())]
pub enum Rejection {
    /// The peer has a public address, and nothing authenticates it.
    Public(Pool),
    /// The peer's address is not in the list of its pool.
    Unlisted(Pool),
    /// A remote server's address is not in the LAN's list, which stands in for a missing list of the WAN.
    NoWanList,
    /// The peer is a server, and this server has no reason to trust one.
    Server,
}

impl Rejection {
    /// Returns the problem and its remedy.
    pub(crate) const fn reason(self) -> &'static str {
        match self {
            Self::Public(Pool::Lan) => {
                "the address is public, and neither a gossip key nor TLS is enforced: set encrypt with \
                 encrypt_verify_incoming, set verify_incoming, or list the agents' networks in serf_lan_allowed_cidrs"
            }
            Self::Public(Pool::Wan) => {
                "the address is public, and neither a gossip key nor TLS is enforced: set encrypt with \
                 encrypt_verify_incoming, set verify_incoming, or list the networks of all datacenters' servers in \
                 serf_wan_allowed_cidrs"
            }
            Self::Unlisted(Pool::Lan) => "the address is not in serf_lan_allowed_cidrs",
            Self::Unlisted(Pool::Wan) => "the address is not in serf_wan_allowed_cidrs",
            Self::NoWanList => {
                "the address is not in serf_lan_allowed_cidrs, and neither a gossip key nor TLS is enforced: list the \
                 networks of all datacenters' servers in serf_wan_allowed_cidrs"
            }
            Self::Server => {
                "under the default ACL policy deny, a server admits other servers only with an enforced gossip key \
                 (encrypt), with TLS (verify_incoming), or from the networks in serf_lan_allowed_cidrs and \
                 serf_wan_allowed_cidrs"
            }
        }
    }
}

/// The facts about trust that an agent's data directory holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// Whether the LAN pool has a keyring.
    pub has_lan_keyring: bool,
    /// Whether the WAN pool has a keyring.
    pub has_wan_keyring: bool,
    /// Whether the server has a log.
    pub has_log: bool,
    /// Whether other servers replicate that log, or did before this server lost it.
    pub has_servers: bool,
    /// Whether the server knows a server of another datacenter.
    pub has_remote_servers: bool,
}

/// The facts about one pool.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PoolFacts {
    pub(crate) key: Enforcement,
    /// The networks that the operator has listed for this pool.
    pub(crate) listed: Vec<Network>,
    /// Whether this server has or expects other servers of its datacenter (LAN), or of other datacenters (WAN).
    pub(crate) expects_servers: bool,
}

/// The rules for an agent's peers. [`Config::trust`](crate::config::Config::trust) derives them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trust {
    /// Whether the agent is a server under default deny.
    pub(crate) needs_reason: bool,
    /// Whether all ports between agents are bound to loopback addresses.
    pub(crate) is_loopback: bool,
    pub(crate) tls: Enforcement,
    pub(crate) lan: PoolFacts,
    pub(crate) wan: PoolFacts,
}

/// The source of a pool's allowed addresses.
#[derive(Clone, Copy)]
enum Scope<'a> {
    All,
    Private,
    /// A list of networks, and the rejection of every other address.
    Listed(&'a [Network], Rejection),
}

impl Trust {
    const fn facts(&self, pool: Pool) -> &PoolFacts {
        match pool {
            Pool::Lan => &self.lan,
            Pool::Wan => &self.wan,
        }
    }

    fn enforcement(&self, pool: Pool) -> Enforcement {
        self.tls.max(self.facts(pool).key)
    }

    fn scope(&self, pool: Pool) -> Scope<'_> {
        let listed = &self.facts(pool).listed;
        if !listed.is_empty() {
            Scope::Listed(listed, Rejection::Unlisted(pool))
        } else if self.enforcement(pool) == Enforcement::On {
            Scope::All
        } else if pool == Pool::Wan && !self.lan.listed.is_empty() {
            // Otherwise any private host could bypass the list by posing as another datacenter.
            Scope::Listed(&self.lan.listed, Rejection::NoWanList)
        } else {
            Scope::Private
        }
    }

    fn lacks_reason(&self, pool: Pool) -> bool {
        self.needs_reason && !self.is_loopback && matches!(self.scope(pool), Scope::Private)
    }

    /// Returns whether this agent accepts other servers in a pool.
    #[must_use]
    pub fn admits_servers(&self, pool: Pool) -> bool {
        // The servers of one datacenter also meet in the WAN pool.
        let expects_servers = self.lan.expects_servers || self.facts(pool).expects_servers;
        !self.lacks_reason(pool) || expects_servers && self.enforcement(pool) == Enforcement::Pending
    }

    /// Returns whether this server may give its log to a server that does not have it yet.
    #[must_use]
    pub fn adds_servers(&self) -> bool {
        !self.lacks_reason(Pool::Lan)
    }

    /// Returns the pool in which this server needs other servers that it would not admit. Such a server must not start.
    #[must_use]
    pub fn unmet_need(&self) -> Option<Pool> {
        [Pool::Lan, Pool::Wan].into_iter().find(|pool| self.facts(*pool).expects_servers && !self.admits_servers(*pool))
    }

    /// Returns whether this agent accepts any unauthenticated host of a private network as an agent of its datacenter.
    #[must_use]
    pub fn is_open_to_private_networks(&self) -> bool {
        !self.is_loopback && matches!(self.scope(Pool::Lan), Scope::Private)
    }

    /// Returns the setting that would enforce a credential that this agent has, and that its cluster needs.
    #[must_use]
    pub fn unenforced_setting(&self) -> Option<&'static str> {
        if self.lan.key == Enforcement::Pending {
            return Some("encrypt_verify_incoming");
        }
        // A certificate may be meant only for HTTPS.
        (self.tls == Enforcement::Pending && self.lacks_reason(Pool::Lan)).then_some("verify_incoming")
    }

    /// Returns the addresses that the members of a pool may have, and the rejection of all others.
    pub(crate) fn networks(&self, pool: Pool) -> (Networks, Rejection) {
        match self.scope(pool) {
            _ if pool == Pool::Wan && !self.admits_servers(pool) => (Networks::Listed(Vec::new()), Rejection::Server),
            Scope::All => (Networks::All, Rejection::Unlisted(pool)),
            Scope::Private => (Networks::Private, Rejection::Public(pool)),
            Scope::Listed(listed, rejection) => (Networks::Listed(listed.to_vec()), rejection),
        }
    }

    /// Checks that an address is in the networks of a pool.
    ///
    /// # Errors
    /// Fails if the agent ignores that address.
    pub fn check_address(&self, pool: Pool, address: IpAddr) -> Result<(), Rejection> {
        match self.scope(pool) {
            Scope::Private if !Networks::Private.contains(address) => Err(Rejection::Public(pool)),
            Scope::Listed(listed, rejection) if !listed.iter().any(|it| it.contains(address)) => Err(rejection),
            _ => Ok(()),
        }
    }

    /// Checks the source of a connection to a port that serves `pools`. The server port serves both.
    ///
    /// # Errors
    /// Fails with the first pool's rejection if no pool admits the source.
    pub fn check_connection(&self, pools: &[Pool], source: IpAddr) -> Result<(), Rejection> {
        let mut verdicts = pools.iter().map(|pool| self.check_address(*pool, source));
        // `check_message` and gossip judge such a connection by the addresses in its messages.
        if is_local(source) || verdicts.clone().any(|verdict| verdict.is_ok()) {
            return Ok(());
        }
        verdicts.next().unwrap_or(Ok(()))
    }

    /// Checks the sender of a message from a member of `pool`. `source` is the source address of its connection, or `None`
    /// if this agent has opened that. `claimed` is the sender's address according to the message.
    pub(crate) fn check_message(
        &self,
        pool: Pool,
        source: Option<IpAddr>,
        claimed: IpAddr,
        is_between_servers: bool,
    ) -> Result<(), Rejection> {
        if (is_between_servers || pool == Pool::Wan) && !self.admits_servers(pool) {
            return Err(Rejection::Server);
        }
        source.map_or(Ok(()), |source| self.check_address(pool, if is_local(source) { claimed } else { source }))
    }
}

/// Returns whether a connection comes from this machine. The system may choose any loopback address as its source, which
/// then says nothing about the sender.
const fn is_local(source: IpAddr) -> bool {
    source.to_canonical().is_loopback()
}

#[cfg(test)]
mod tests {
    use super::Enforcement::{Off, On, Pending};
    use super::Pool::{Lan, Wan};
    use super::*;

    const PUBLIC: &str = "203.0.113.9";

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn trust(key: Enforcement, tls: Enforcement, lists: [&str; 2]) -> Trust {
        let [lan, wan] =
            lists.map(|list| PoolFacts { key, listed: list.parse().into_iter().collect(), ..PoolFacts::default() });
        Trust { tls, lan, wan, ..Trust::default() }
    }

    #[test]
    fn only_an_enforced_credential_opens_public_networks() {
        for (key, tls, is_open) in [(Off, Off, false), (Pending, Pending, false), (On, Off, true), (Pending, On, true)]
        {
            let trust = trust(key, tls, ["", ""]);
            for pool in [Lan, Wan] {
                assert_eq!(trust.check_address(pool, ip(PUBLIC)).is_ok(), is_open, "{key:?} {tls:?}");
                assert_eq!(trust.check_address(pool, ip("10.0.0.1")), Ok(()));
            }
        }
    }

    #[test]
    fn list_replaces_the_default_on_all_ports() {
        let unkeyed = trust(Off, Off, ["203.0.113.0/24", ""]);
        assert_eq!(unkeyed.check_connection(&[Lan, Wan], ip(PUBLIC)), Ok(()));
        assert_eq!(unkeyed.check_connection(&[Lan, Wan], ip("10.0.0.1")), Err(Rejection::Unlisted(Lan)));
        assert_eq!(unkeyed.check_connection(&[Wan], ip("10.0.0.1")), Err(Rejection::NoWanList));

        // A remote server may connect, but not as an agent of this datacenter.
        for trust in [trust(On, Off, ["203.0.113.0/24", ""]), trust(Off, Off, ["203.0.113.0/24", "10.0.0.0/8"])] {
            let send = |pool| trust.check_message(pool, Some(ip("10.0.0.1")), ip(PUBLIC), false);
            assert_eq!(trust.check_connection(&[Lan, Wan], ip("10.0.0.1")), Ok(()));
            assert_eq!([Lan, Wan].map(send), [Err(Rejection::Unlisted(Lan)), Ok(())]);
        }
    }

    #[test]
    fn local_sender_is_judged_by_its_own_address() {
        let trust = trust(Off, Off, ["127.0.9.1", ""]);
        let send = |claimed| trust.check_message(Lan, Some(ip("127.0.0.1")), ip(claimed), false).is_ok();
        assert_eq!(trust.check_connection(&[Lan], ip("127.0.0.1")), Ok(()));
        assert_eq!(["127.0.9.1", "127.0.9.2"].map(send), [true, false]);
    }

    #[test]
    fn servers_need_a_reason_under_default_deny() {
        // The last columns are whether a lone server admits servers, and whether a server with peers does.
        for (key, tls, list, is_loopback, expected) in [
            (Off, Off, "", false, [false, false]),
            (Pending, Off, "", false, [false, true]),
            (Off, Pending, "", false, [false, true]),
            (On, Off, "", false, [true, true]),
            (Off, On, "", false, [true, true]),
            (Off, Off, "10.0.0.0/8", false, [true, true]),
            (Off, Off, "", true, [true, true]),
        ] {
            for (expects_servers, admits) in [false, true].into_iter().zip(expected) {
                let mut trust = Trust { needs_reason: true, is_loopback, ..trust(key, tls, [list, ""]) };
                trust.lan.expects_servers = expects_servers;
                assert_eq!([Lan, Wan].map(|pool| trust.admits_servers(pool)), [admits; 2], "{trust:?}");
                assert_eq!(trust.unmet_need(), (expects_servers && !admits).then_some(Lan), "{trust:?}");
            }
        }
    }

    #[test]
    fn wan_list_admits_only_remote_servers() {
        let mut trust = Trust { needs_reason: true, ..trust(Off, Off, ["", "10.1.0.0/16"]) };
        trust.wan.expects_servers = true;
        assert_eq!((trust.admits_servers(Lan), trust.admits_servers(Wan), trust.unmet_need()), (false, true, None));
        trust.wan.listed.clear();
        assert_eq!(trust.unmet_need(), Some(Wan));
    }
}
