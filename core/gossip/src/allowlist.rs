//! Restricts a pool to the members in certain networks.
//!
//! The local member drops packets from outside these networks, and starts no exchange with an outside address. It also
//! ignores every claim that gives a member an outside address, so a member with a longer list cannot introduce one.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use ipnet::IpNet;

use super::Gossip;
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

/// The allowed networks, and the outside addresses that were seen lately.
#[derive(Debug, Default)]
pub(super) struct Allowlist {
    /// The allowed networks. An empty list allows every address.
    networks: Vec<Network>,
    /// The local member's address. It is always allowed, because the member must refute false claims about itself.
    own: Option<SocketAddr>,
    reported: BTreeMap<IpAddr, Instant>,
    reports: VecDeque<IpAddr>,
}

impl Allowlist {
    /// Returns whether `address` is outside the allowed networks, and if so, reports the address.
    pub(super) fn rejects(&mut self, now: Instant, address: SocketAddr) -> bool {
        let is_own = self.own == Some(address);
        let address = address.ip();
        if is_own || self.networks.is_empty() || self.networks.iter().any(|network| network.contains(address)) {
            return false;
        }
        if self.reported.len().max(self.reports.len()) < MAX_REPORTS && !self.reported.contains_key(&address) {
            self.reported.insert(address, now);
            self.reports.push_back(address);
        }
        true
    }

    /// Returns whether a packet asks for a reply to an outside address.
    pub(super) fn rejects_sender(&mut self, now: Instant, messages: &[Message]) -> bool {
        messages.iter().any(|message| match message {
            Message::PushPull(state) => self.rejects(now, state.reply_to),
            Message::Ping { reply_to, .. } | Message::KeyRequest { reply_to, .. } => self.rejects(now, *reply_to),
            _ => false,
        })
    }

    /// Forgets old reports, so that their addresses can be reported again.
    pub(super) fn prune(&mut self, now: Instant) {
        self.reported.retain(|_, at| now.since(*at) < REPORT_INTERVAL);
    }
}

impl Gossip {
    /// Accepts only members in `networks`. An empty list allows every address. Call this before handling any packet.
    pub fn allow_networks(&mut self, networks: Vec<Network>) {
        self.allowlist.networks = networks;
        self.allowlist.own = Some(self.address());
    }

    /// Returns the next address that was rejected for being outside the allowed networks.
    pub fn poll_outsider(&mut self) -> Option<IpAddr> {
        self.allowlist.reports.pop_front()
    }
}
