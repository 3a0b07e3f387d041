//! Restricts a pool to the members in certain networks, and with certain tags.
//!
//! The local member drops packets from outside these networks, and starts no exchange with an outside address. It also
//! ignores every claim that gives a member an outside address or refused tags, so a more tolerant member cannot introduce one.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use ipnet::IpNet;

use super::Gossip;
use super::member::{Profile, State, Tags};
use super::message::Message;
use lictor_base::time::{Duration, Instant};

/// The minimum interval between two reports of one address.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);
/// The maximum number of addresses that are reported within `REPORT_INTERVAL`.
const MAX_REPORTS: usize = 256;

/// An IP network, parsed from CIDR notation or from a single address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network(IpNet);

impl Network {
    /// Returns whether the network contains `address`. An IPv4-mapped address counts as its IPv4 address.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

impl FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let network = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        network.map(Self).map_err(|_| format!("{text:?} is not a network: use CIDR notation, such as \"10.0.0.0/8\""))
    }
}

/// A set of IP addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Networks {
    /// Every address.
    #[default]
    All,
    /// The addresses that the internet does not route: [private](is_private), loopback and link-local ones.
    Private,
    /// The addresses in these networks.
    Listed(Vec<Network>),
}

impl Networks {
    /// Returns whether the set contains `address`. An IPv4-mapped address counts as its IPv4 address.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        match (self, address.to_canonical()) {
            (Self::All, _) => true,
            (Self::Private, address) if is_private(address) || address.is_loopback() => true,
            (Self::Private, IpAddr::V4(address)) => address.is_link_local(),
            (Self::Private, IpAddr::V6(address)) => address.is_unicast_link_local(),
            (Self::Listed(networks), address) => networks.iter().any(|network| network.contains(address)),
        }
    }
}

/// Returns whether an address is in a private range: those of RFC 1918, 100.64.0.0/10 for carrier-grade NAT, or fc00::/7.
#[must_use]
pub const fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_private() || matches!(address.octets(), [100, 64..128, ..]),
        IpAddr::V6(address) => address.is_unique_local(),
    }
}

/// The rules for the other members of a pool. The default admits every member.
#[derive(Clone, Debug, Default)]
pub struct Admission {
    /// The networks in which members may be.
    pub networks: Networks,
    /// The reason why joining an address outside `networks` fails.
    pub outside_reason: &'static str,
    /// The test for the tags with which no other member may be live.
    pub refuses_tags: Option<fn(&Tags) -> bool>,
}

/// A sender or a member that the [`Admission`] excludes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outsider {
    /// This address is outside the allowed networks.
    Address(IpAddr),
    /// The member at this address has refused tags.
    Tags(IpAddr),
}

/// The rules for members, and the outsiders that were seen lately.
#[derive(Debug, Default)]
pub(super) struct Allowlist {
    pub(super) admission: Admission,
    /// The local member's address. It is always allowed, because the member must refute false claims about itself.
    own: Option<SocketAddr>,
    reported: BTreeMap<IpAddr, Instant>,
    reports: VecDeque<Outsider>,
}

impl Allowlist {
    /// Returns whether `address` is outside the allowed networks, and if so, reports the address.
    pub(super) fn rejects(&mut self, now: Instant, address: SocketAddr) -> bool {
        let is_outside = !self.admission.networks.contains(address.ip()) && self.own != Some(address);
        if is_outside {
            self.report(now, Outsider::Address(address.ip()));
        }
        is_outside
    }

    /// Returns whether a member may not have this profile, and if so, reports its address. A member with refused tags may
    /// still be listed as gone, so that an operator can remove it.
    pub(super) fn rejects_member(&mut self, now: Instant, profile: &Profile, state: State) -> bool {
        if self.rejects(now, profile.address) {
            return true;
        }

        let is_refused = self.admission.refuses_tags.is_some_and(|refuses| refuses(&profile.tags))
            && state.is_live()
            && self.own != Some(profile.address);
        if is_refused {
            self.report(now, Outsider::Tags(profile.address.ip()));
        }
        is_refused
    }

    /// Returns whether a packet asks for a reply to an outside address, or is the push/pull of a refused member.
    pub(super) fn rejects_sender(&mut self, now: Instant, messages: &[Message]) -> bool {
        messages.iter().any(|message| match message {
            Message::PushPull(state) => {
                let sender = state.members.iter().find(|record| record.name == state.from);
                self.rejects(now, state.reply_to)
                    || sender.is_some_and(|sender| self.rejects_member(now, &sender.profile, sender.state))
            }
            Message::Ping { reply_to, .. } | Message::KeyRequest { reply_to, .. } => self.rejects(now, *reply_to),
            _ => false,
        })
    }

    fn report(&mut self, now: Instant, outsider: Outsider) {
        let (Outsider::Address(address) | Outsider::Tags(address)) = outsider;
        if self.reported.len().max(self.reports.len()) < MAX_REPORTS && !self.reported.contains_key(&address) {
            self.reported.insert(address, now);
            self.reports.push_back(outsider);
        }
    }

    /// Forgets old reports, so that their addresses can be reported again.
    pub(super) fn prune(&mut self, now: Instant) {
        self.reported.retain(|_, at| now.since(*at) < REPORT_INTERVAL);
    }
}

impl Gossip {
    /// Sets the rules for the other members. A known member that the new rules exclude fails, because it is no longer heard.
    pub fn admit(&mut self, admission: Admission) {
        self.allowlist.admission = admission;
        self.allowlist.own = Some(self.address());
    }

    /// Returns the next outsider that was rejected.
    pub fn poll_outsider(&mut self) -> Option<Outsider> {
        self.allowlist.reports.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_networks_end_where_the_internet_begins() {
        let contains = |text: &str| Networks::Private.contains(text.parse().unwrap());
        let inside = "10.0.0.1 172.31.255.255 192.168.0.1 100.64.0.0 100.127.255.255 127.0.9.1 169.254.1.1 ::1 fd00::1 \
                      fc00::1 fe80::1 ::ffff:10.0.0.1";
        let outside = "11.0.0.1 172.32.0.1 192.0.2.1 100.63.255.255 100.128.0.0 0.0.0.0 2001:db8::1 ::ffff:192.0.2.1";
        inside.split(' ').for_each(|address| assert!(contains(address), "{address}"));
        outside.split(' ').for_each(|address| assert!(!contains(address), "{address}"));
    }
}
