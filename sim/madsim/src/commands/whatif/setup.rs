//! The cluster and the loss that a question is about, and the plans that simulate them.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::ValueEnum;
use lictor_core::duration;
use lictor_sim::stats::span;
use serde_json::{Value, json};

use crate::plan::{MAX_CLIENT_AGENTS, Plan};
use crate::report::count;
use crate::seed_options::parse_time;
use crate::user_config::Overrides;

/// The time of the loss in each plan. Until then, the applications take their locks and show the normal latency.
pub(super) const LOSS_AT: Duration = Duration::from_secs(3);

/// The options that `--vary` accepts besides the agent's settings.
pub(super) const OPTIONS: [&str; 8] =
    ["servers", "client-agents", "zones", "zone-rtt", "disk-sync", "lose", "by", "for"];

const MAX_SERVERS: usize = 9;
const MAX_ZONES: usize = 9;
const DEFAULT_ZONES: usize = 3;

/// The round-trip time between the availability zones of one cloud region.
const DEFAULT_ZONE_RTT: Duration = Duration::from_millis(2);

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Setup {
    /// What is lost
    #[arg(long, value_name = "WHAT", default_value = "leader")]
    pub(super) lose: Victim,
    /// How it is lost
    #[arg(long, value_name = "FAULT", default_value = "power-cut")]
    pub(super) by: Cause,
    /// How long the loss lasts, from 10s to 10m
    #[arg(long = "for", value_name = "TIME", default_value = "45s", value_parser = parse_length)]
    pub(super) length: Duration,
    /// Number of servers
    #[arg(long, value_name = "N", default_value = "3", value_parser = parse_servers)]
    pub(super) servers: usize,
    /// Number of client agents
    #[arg(long, value_name = "N", default_value = "3", value_parser = parse_client_agents)]
    pub(super) client_agents: usize,
    /// Number of zones, named a, b, c and so on, over which the agents are spread evenly [default: 3 with `--lose zone`
    /// or `--zone-rtt`, otherwise 1]
    #[arg(long, value_name = "N", value_parser = parse_zones)]
    zones: Option<usize>,
    /// Round-trip time between zones, such as 80ms, or one per pair, such as a-b=2ms,a-c=80ms,b-c=80ms [default: 2ms]
    #[arg(long, value_name = "TIME", value_parser = parse_zone_rtt)]
    zone_rtt: Option<ZoneRtt>,
    /// Typical time that a disk takes to sync, up to 50ms
    #[arg(long, value_name = "TIME", default_value = "1ms", value_parser = parse_disk_sync)]
    pub(super) disk_sync: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Victim {
    /// The server that leads
    Leader,
    /// A server that does not lead
    Follower,
    /// A client agent
    Client,
    /// All machines of one zone
    Zone,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Cause {
    /// The processes are killed, and the machine refuses connections
    Crash,
    /// The machine is silent, and loses its unsynced writes
    #[value(alias = "power_cut")]
    PowerCut,
    /// The machine or zone keeps running, but is cut off from all others
    Partition,
}

#[derive(Clone, Debug)]
enum ZoneRtt {
    Uniform(Duration),
    /// The times by pairs of zones, such as `a-b`.
    Pairs(BTreeMap<String, Duration>),
}

/// A zone whose loss is simulated on its own.
#[derive(Clone, Debug)]
pub(super) struct Zone {
    pub(super) name: String,
    pub(super) servers: usize,
}

fn parse_number(text: &str, least: usize, most: usize) -> Result<usize, String> {
    let number = text.parse().ok().filter(|number| (least..=most).contains(number));
    number.ok_or_else(|| format!("expected a number from {least} to {most}"))
}

fn parse_servers(text: &str) -> Result<usize, String> {
    parse_number(text, 1, MAX_SERVERS)
}

fn parse_client_agents(text: &str) -> Result<usize, String> {
    parse_number(text, 0, MAX_CLIENT_AGENTS)
}

fn parse_zones(text: &str) -> Result<usize, String> {
    parse_number(text, 1, MAX_ZONES)
}

fn parse_time_within(text: &str, least: Duration, most: Duration) -> Result<Duration, String> {
    let time = parse_time(text).ok().filter(|time| (least..=most).contains(time));
    time.ok_or_else(|| {
        format!("expected a time with a unit, from {} to {}", duration::format(least), duration::format(most))
    })
}

/// Parses `--for`. A shorter loss could end before an election, and would look fatal.
fn parse_length(text: &str) -> Result<Duration, String> {
    parse_time_within(text, Duration::from_secs(10), Duration::from_mins(10))
}

fn parse_disk_sync(text: &str) -> Result<Duration, String> {
    parse_time_within(text, Duration::from_micros(1), Duration::from_millis(50))
}

fn parse_zone_rtt(text: &str) -> Result<ZoneRtt, String> {
    let parse = |text| parse_time_within(text, Duration::ZERO, Duration::from_secs(2));
    if !text.contains('=') {
        return parse(text).map(ZoneRtt::Uniform);
    }
    let mut pairs = BTreeMap::new();
    for item in text.split(',') {
        let (pair, time) =
            item.split_once('=').ok_or("expected a time for each pair, such as a-b=2ms,a-c=80ms,b-c=80ms")?;
        if pairs.insert(pair.to_owned(), parse(time)?).is_some() {
            return Err(format!("the pair {} appears twice", pair.escape_debug()));
        }
    }
    Ok(ZoneRtt::Pairs(pairs))
}

fn parse_choice<T: ValueEnum>(text: &str) -> Result<T, String> {
    T::from_str(text, false).map_err(|_| {
        let choices = T::value_variants().iter().map(choice_name);
        format!("expected one of {}", Vec::from_iter(choices).join(", "))
    })
}

fn choice_name(choice: &impl ValueEnum) -> String {
    choice.to_possible_value().expect("no choice is hidden").get_name().to_owned()
}

impl Victim {
    pub(super) const fn noun(self) -> &'static str {
        match self {
            Self::Leader => "the leader",
            Self::Follower => "a following server",
            Self::Client => "a client agent",
            Self::Zone => "a zone",
        }
    }
}

impl Cause {
    pub(super) const fn verb(self) -> &'static str {
        match self {
            Self::Crash => "crashes and stays down",
            Self::PowerCut => "loses power",
            Self::Partition => "is cut off",
        }
    }

    /// Returns the fault's name in a plan.
    const fn key(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::PowerCut => "power_cut",
            Self::Partition => "isolate",
        }
    }
}

impl Setup {
    /// Sets one of [`OPTIONS`].
    pub(super) fn set(&mut self, option: &str, text: &str) -> Result<(), String> {
        match option {
            "servers" => self.servers = parse_servers(text)?,
            "client-agents" => self.client_agents = parse_client_agents(text)?,
            "zones" => self.zones = Some(parse_zones(text)?),
            "zone-rtt" => self.zone_rtt = Some(parse_zone_rtt(text)?),
            "disk-sync" => self.disk_sync = parse_disk_sync(text)?,
            "lose" => self.lose = parse_choice(text)?,
            "by" => self.by = parse_choice(text)?,
            "for" => self.length = parse_length(text)?,
            _ => unreachable!("`{option}` should be an option"),
        }
        Ok(())
    }

    /// Gives this setup the default zones of `variant`, so that all variants of a question have the same.
    pub(super) fn adopt_default_zones(&mut self, variant: &Self) {
        if self.zones.is_none() && variant.zones() > 1 {
            self.zones = Some(variant.zones());
        }
    }

    pub(super) fn zones(&self) -> usize {
        self.zones.unwrap_or(match &self.zone_rtt {
            Some(ZoneRtt::Pairs(pairs)) => {
                (2..MAX_ZONES).find(|zones| zones * (zones - 1) / 2 >= pairs.len()).unwrap_or(MAX_ZONES)
            }
            None if self.lose != Victim::Zone => 1,
            _ => DEFAULT_ZONES,
        })
    }

    /// Describes the distance between the zones.
    pub(super) fn distance(&self) -> String {
        let times = match &self.zone_rtt {
            Some(ZoneRtt::Pairs(pairs)) => {
                Vec::from_iter(pairs.iter().map(|(pair, time)| format!("{pair} {}", span(*time)))).join(", ")
            }
            Some(ZoneRtt::Uniform(time)) => span(*time),
            None => span(DEFAULT_ZONE_RTT),
        };
        format!("round trips of {times}")
    }

    fn zone_rtt_json(&self) -> Value {
        match &self.zone_rtt {
            Some(ZoneRtt::Pairs(pairs)) => {
                pairs.iter().map(|(pair, time)| (pair.clone(), duration::format(*time))).collect()
            }
            Some(ZoneRtt::Uniform(time)) => json!(duration::format(*time)),
            None => json!(duration::format(DEFAULT_ZONE_RTT)),
        }
    }

    /// Fails if the cluster lacks what it should lose, or has nothing left to measure.
    pub(super) fn check(&self) -> Result<(), String> {
        let zones = self.zones();
        let most_zones = self.servers.max(self.client_agents);
        if zones > most_zones {
            let servers = count(self.servers as u64, "server");
            let client_agents = count(self.client_agents as u64, "client agent");
            return Err(format!(
                "{servers} and {client_agents} fill only {most_zones} of {zones} zones: lower --zones"
            ));
        }
        let problem = match self.lose {
            Victim::Zone if zones == 1 => "--lose zone needs at least two zones: raise --zones",
            Victim::Follower if self.servers == 1 => "a single server has no follower: raise --servers",
            Victim::Client if self.client_agents == 0 => "--lose client needs a client agent: raise --client-agents",
            _ if self.servers + self.client_agents == 1 => {
                "the loss of the only machine leaves none to measure: raise --servers or --client-agents"
            }
            _ => return Ok(()),
        };
        Err(problem.to_owned())
    }

    /// Returns the zones that must be lost one by one, because their losses differ. Otherwise, the list is empty, and the
    /// leader's zone is the worst case.
    pub(super) fn distinct_zones(&self) -> Result<Vec<Zone>, String> {
        if self.lose != Victim::Zone {
            return Ok(Vec::new());
        }
        let plan = self.plan(None, &Overrides::default())?;
        let name_of = |host| plan.zones.of(host).expect("each host should be in a zone").to_string();
        let mut servers: BTreeMap<String, usize> = BTreeMap::new();
        for host in 0..plan.agents() {
            *servers.entry(name_of(host)).or_default() += usize::from(host < self.servers);
        }

        let can_lose_quorum = servers.values().any(|servers| 2 * servers >= self.servers);
        let are_distinct = can_lose_quorum || matches!(self.zone_rtt, Some(ZoneRtt::Pairs(_)));
        Ok(servers.into_iter().filter(|_| are_distinct).map(|(name, servers)| Zone { name, servers }).collect())
    }

    /// Returns the plan of the loss. With `--lose zone`, it strikes `zone`, or else the leader's.
    pub(super) fn plan(&self, zone: Option<&Zone>, settings: &Overrides) -> Result<Plan, String> {
        let target = match self.lose {
            Victim::Leader => json!("leader"),
            Victim::Follower => json!("following_server"),
            Victim::Client => json!(format!("n{}", self.servers + 1)),
            Victim::Zone => json!({ "zone": zone.map_or("leader", |zone| &zone.name) }),
        };
        let fault =
            json!({ "at": duration::format(LOSS_AT), self.by.key(): target, "for": duration::format(self.length) });
        let mut plan = json!({
            "scenario": "steady",
            "duration": duration::format(LOSS_AT + self.length),
            "recovery": "0s",
            "servers": self.servers,
            "client_agents": self.client_agents,
            "driver": { "sync": duration::format(self.disk_sync) },
            "settings": settings,
            "faults": [fault],
        });
        if self.zones() > 1 {
            plan["zones"] = json!(self.zones());
            plan["zone_rtt"] = self.zone_rtt_json();
        }
        Plan::from_json(&plan)
    }
}
