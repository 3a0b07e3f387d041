//! Zones: groups of hosts that can fail together, with extra latency between the groups.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use lictor_core::duration;
use lictor_core::time::Duration;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value, json};

use crate::world::event_log::name;

/// The key of the zones' hosts in a plan file.
pub(crate) const ZONES: &str = "zones";

/// The key of the round-trip times in a plan file.
pub(crate) const ZONE_RTT: &str = "zone_rtt";

/// The maximum length of a zone's name.
const MAX_NAME_BYTES: usize = 32;

/// The name of a zone, such as `a` or `eu-west-1a`. It is stored inline, so that a fault's target is `Copy`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ZoneName([u8; MAX_NAME_BYTES]);

impl ZoneName {
    /// Returns the name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        str::from_utf8(&self.0).unwrap_or_default().trim_end_matches('\0')
    }
}

impl FromStr for ZoneName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if !(1..=MAX_NAME_BYTES).contains(&text.len()) || !text.bytes().all(is_allowed) {
            return Err(format!("a zone's name must have 1 to {MAX_NAME_BYTES} letters, digits, `-` or `_`"));
        }
        if Zone::role(text).is_some() {
            return Err(format!("`{text}` is a role in a fault's target: give the zone another name"));
        }
        let mut bytes = [0; MAX_NAME_BYTES];
        bytes[..text.len()].copy_from_slice(text.as_bytes());
        Ok(Self(bytes))
    }
}

impl fmt::Display for ZoneName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for ZoneName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

/// The zone that a fault affects. A role is resolved when the fault starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Zone {
    /// The zone with this name.
    Named(ZoneName),
    /// The leader's zone.
    Leader,
    /// A zone without the leader.
    Follower,
}

impl Zone {
    fn role(text: &str) -> Option<Self> {
        match text {
            "leader" => Some(Self::Leader),
            "follower" => Some(Self::Follower),
            _ => None,
        }
    }
}

impl Serialize for Zone {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(match self {
            Self::Named(name) => name.as_str(),
            Self::Leader => "leader",
            Self::Follower => "follower",
        })
    }
}

impl<'de> Deserialize<'de> for Zone {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::role(&text).map_or_else(|| text.parse().map(Self::Named).map_err(D::Error::custom), Ok)
    }
}

/// The zones of a datacenter. The default has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Zones {
    /// The zone of each host.
    of_host: Vec<ZoneName>,
    /// The round-trip times above zero. Each pair of zones is in ascending order.
    rtts: BTreeMap<(ZoneName, ZoneName), Duration>,
}

impl Zones {
    /// The maximum number of zones, one for each letter.
    pub const MAX_COUNT: usize = 26;

    /// The longest round-trip time between two zones.
    pub const MAX_RTT: Duration = Duration::from_secs(2);

    /// Creates zones without latency from the zone of each host.
    #[must_use]
    pub const fn new(of_host: Vec<ZoneName>) -> Self {
        Self { of_host, rtts: BTreeMap::new() }
    }

    /// Deals `hosts` hosts in turn to `count` zones, which are named `a`, `b` and so on.
    ///
    /// # Panics
    /// Panics unless `count` is from 1 to [`Self::MAX_COUNT`].
    #[must_use]
    pub fn round_robin(count: usize, hosts: usize) -> Self {
        assert!((1..=Self::MAX_COUNT).contains(&count), "each zone should have a letter");
        let name = |letter: char| letter.to_string().parse().expect("a letter should be a valid name");
        Self::new(('a'..='z').take(count).cycle().take(hosts).map(name).collect())
    }

    /// Returns the same zones with one round-trip time between any two.
    #[must_use]
    pub fn with_rtt(mut self, rtt: Duration) -> Self {
        for pair in self.pairs() {
            self.set_rtt(pair, rtt);
        }
        self
    }

    /// Sets the round-trip time of one of the [pairs](Self::pairs).
    pub(crate) fn set_rtt(&mut self, pair: (ZoneName, ZoneName), rtt: Duration) {
        if rtt.is_zero() {
            self.rtts.remove(&pair);
        } else {
            self.rtts.insert(pair, rtt);
        }
    }

    /// Returns whether there are no zones.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.of_host.is_empty()
    }

    /// Returns the names of the zones, in ascending order.
    #[must_use]
    pub fn names(&self) -> Vec<ZoneName> {
        self.of_host.iter().copied().collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns each pair of zones once, in ascending order.
    pub(crate) fn pairs(&self) -> Vec<(ZoneName, ZoneName)> {
        let names = self.names();
        let pairs = names.iter().flat_map(|one| names.iter().map(move |other| (*one, *other)));
        pairs.filter(|(one, other)| one < other).collect()
    }

    /// Returns the zone of a host.
    #[must_use]
    pub fn of(&self, host: usize) -> Option<ZoneName> {
        self.of_host.get(host).copied()
    }

    /// Returns the hosts of a zone.
    #[must_use]
    pub fn hosts(&self, zone: ZoneName) -> Vec<usize> {
        (0..self.of_host.len()).filter(|host| self.of_host[*host] == zone).collect()
    }

    /// Returns the time that the zones add to a message between two hosts, which is half of their round-trip time.
    #[must_use]
    pub fn delay(&self, from: usize, to: usize) -> Duration {
        let pair = self.of(from).zip(self.of(to)).map(|(one, other)| (one.min(other), one.max(other)));
        pair.and_then(|pair| self.rtts.get(&pair)).map_or(Duration::ZERO, |rtt| *rtt / 2)
    }

    /// Returns the longest round-trip time between two zones.
    #[must_use]
    pub fn longest_rtt(&self) -> Duration {
        self.rtts.values().copied().max().unwrap_or_default()
    }

    /// Returns the zones among which a fault with this target chooses, given the host of the leader.
    ///
    /// [`Zone::Follower`] prefers zones with one of the first `servers` hosts, and then zones without a disturbed host.
    pub fn candidates(
        &self,
        zone: Zone,
        leader: usize,
        servers: usize,
        is_disturbed: impl Fn(usize) -> bool,
    ) -> Vec<ZoneName> {
        match zone {
            Zone::Named(name) => self.names().into_iter().filter(|known| *known == name).collect(),
            Zone::Leader => self.of(leader).into_iter().collect(),
            Zone::Follower => {
                let rank = |name: &ZoneName| {
                    let hosts = self.hosts(*name);
                    (hosts[0] >= servers, hosts.into_iter().any(&is_disturbed))
                };
                let others: Vec<_> = self.names().into_iter().filter(|name| Some(*name) != self.of(leader)).collect();
                let best = others.iter().map(rank).min();
                others.into_iter().filter(|name| Some(rank(name)) == best).collect()
            }
        }
    }

    /// Removes some hosts, and the zones that have no host left.
    pub fn remove_hosts(&mut self, gone: Range<usize>) {
        if !self.is_empty() {
            self.of_host.drain(gone);
            self.rtts.retain(|(one, other), _| self.of_host.contains(one) && self.of_host.contains(other));
        }
    }

    /// Returns whether the zones suit a plan with this number of hosts.
    pub(crate) const fn fits(&self, hosts: usize) -> bool {
        self.is_empty() || self.of_host.len() == hosts
    }

    /// Checks that a fault's target exists.
    pub(crate) fn check_target(&self, zone: Zone) -> Result<(), String> {
        let names = self.names();
        match zone {
            _ if names.is_empty() => Err(r#"the plan has no zones: add them, as in "zones": 3"#.to_owned()),
            Zone::Follower if names.len() == 1 => Err("the plan's only zone contains the leader".to_owned()),
            Zone::Named(name) if !names.contains(&name) => {
                let names: Vec<&str> = names.iter().map(ZoneName::as_str).collect();
                Err(format!("there is no zone `{name}`: expected one of {}, leader, follower", names.join(", ")))
            }
            _ => Ok(()),
        }
    }

    /// Returns the fields that describe the zones in a plan file.
    #[must_use]
    pub fn fields(&self) -> Vec<(&'static str, Value)> {
        let members = |zone: ZoneName| {
            (zone.to_string(), self.hosts(zone).into_iter().map(|host| name(host).to_string()).collect())
        };
        let mut fields = Vec::new();
        if !self.is_empty() {
            fields.push((ZONES, Value::Object(self.names().into_iter().map(members).collect())));
        }
        if self.rtts.is_empty() {
            return fields;
        }

        let spell = |pair: (ZoneName, ZoneName)| {
            let rtt = self.rtts.get(&pair).copied().unwrap_or_default();
            (format!("{}-{}", pair.0, pair.1), json!(duration::format(rtt)))
        };
        let rtts: Map<String, Value> = self.pairs().into_iter().map(spell).collect();
        let common = rtts.values().next().filter(|first| rtts.values().all(|rtt| rtt == *first)).cloned();
        fields.push((ZONE_RTT, common.unwrap_or(Value::Object(rtts))));
        fields
    }
}

impl Serialize for Zones {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.fields())
    }
}
