//! Checks that `retry_join` behaves as the discovery guide documents. Covers running discovery commands, parsing their
//! output, the retry backoff, and the notices for operators.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use lictor_core::api::{Error, agent};
use lictor_core::config::Retry;
use lictor_core::discovery;
use lictor_core::io::{Input, PoolEvent};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::routes;
use crate::harness::cluster::{Cluster, millis};
use crate::harness::peers::{self, US, address, ip, secs};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "join/retries";
const COMMAND_REFUSED: &str = "exec= is allowed only in the settings retry_join and retry_join_wan";
/// The host name in the configuration.
const HOST: &str = "all_the-servers.test";

/// Generates a discovery command, and the expected prefix of its error messages. The messages may reveal the program
/// name, but no other part of the command.
fn draw_command(rng: &mut Rng) -> (String, String) {
    let long = "p".repeat(129);
    let shortened = format!("{}... (129 bytes)", &long[..128]);
    let prefix = *rng.pick(&["", "", "TOKEN=secret ", "A_1='x y'\t B=\"it's\"\n", "A='$(x);' "]);
    let (written, program) = *rng.pick(&[
        ("/bin/list", Some("/bin/list")),
        ("'my list'", Some("my list")),
        ("li\"s;\"t", Some("lis;t")),
        ("'a{b'", Some("a{b")),
        (long.as_str(), Some(shortened.as_str())),
        ("A=$(cat secret) list", None),
        ("A=\"`cat secret`\" list", None),
        ("A=x\\ secret list", None),
        ("a-b=secret list", None),
        ("list;secret", None),
        ("'list", None),
    ]);
    let command = format!("{prefix}{written}{}", rng.pick(&["", " --key secret", "\tsecret | sort"]));
    let start = program.map_or_else(String::new, |program| format!(" {program:?}"));
    (command, format!("the discovery command{start}"))
}

/// Checks the error messages of random commands.
pub(super) fn messages(rng: &mut Rng) -> CheckOutcome {
    let (command, start) = draw_command(rng);
    same!("join/command-errors", discovery::failure(&command, "failed"), format!("{start} failed"), "{command}");
    Ok(())
}

/// The expected results of one join attempt: the contacted addresses, the errors and the duration.
#[derive(Debug, Default)]
struct Attempt {
    contacted: BTreeSet<SocketAddr>,
    own: usize,
    errors: Vec<String>,
    command_errors: Vec<String>,
    /// The time until the last lookup times out.
    lasts: Duration,
}

impl Attempt {
    /// Draws one word of a command's output.
    fn draw_word(&mut self, rng: &mut Rng, wan: bool) -> String {
        let other = address(rng.between(10, 13) as usize, wan);
        let unresolved = |name: &str| format!("Failed to resolve {name}: lookup {name}: no such host");
        match rng.below(8) {
            0 => {
                self.own += 1;
                ip(US).to_string()
            }
            1 => {
                self.errors.push(COMMAND_REFUSED.to_owned());
                "exec=other".to_owned()
            }
            2 => {
                let word = "n".repeat(*rng.pick(&[254, 300, 301]));
                let shown = if word.len() > 300 { format!("{}... (301 bytes)", &word[..300]) } else { word.clone() };
                self.errors.push(unresolved(&shown));
                word
            }
            3 => {
                self.contacted.insert(SocketAddr::new(other.ip(), 9));
                format!("{}:9", other.ip())
            }
            _ => {
                self.contacted.insert(other);
                other.ip().to_string()
            }
        }
    }

    /// Generates a random result for a discovery command. Returns `None` to simulate a driver that never reports the
    /// result.
    fn draw_output(&mut self, rng: &mut Rng, wan: bool, start: &str) -> Option<Result<Bytes, String>> {
        let (output, cause) = match rng.below(12) {
            0 => (None, "timed out"),
            1 | 2 => (Some(Err("exited with 1".to_owned())), "exited with 1"),
            3 => (Some(Ok(Bytes::from_static(b" ,\n"))), "printed no addresses"),
            4 => (Some(Ok(Bytes::from_static(b"\xc3("))), "printed output that is not text"),
            _ => {
                let mut words: Vec<String> = (0..=rng.below(3)).map(|_| self.draw_word(rng, wan)).collect();
                if rng.one_in(10) {
                    self.own += 256 - words.len();
                    words.resize(256, ip(US).to_string());
                }
                return Some(Ok(words.join(*rng.pick(&[" ", ",", "\r\n", ",\t"])).into()));
            }
        };
        self.command_errors.push(format!("{start} {cause}"));
        self.lasts = self.lasts.max(if output.is_none() { secs(35) } else { Duration::ZERO });
        output
    }

    /// Draws the result of the lookup of `HOST`. Returns `None` if the driver reports no result.
    fn draw_lookup(&mut self, rng: &mut Rng, wan: bool) -> Option<Input> {
        let Some(numbers) = rng.pick(&[None, Some(0..0), Some(0..0), Some(US..US + 2), Some(20..53)]).clone() else {
            self.errors.push(format!("Failed to resolve {HOST}: lookup {HOST}: i/o timeout"));
            self.lasts = self.lasts.max(secs(10));
            return None;
        };
        self.errors
            .extend(numbers.is_empty().then(|| format!("Failed to resolve {HOST}: lookup {HOST}: no such host")));
        self.own += usize::from(numbers.contains(&US));
        self.contacted.extend(numbers.clone().filter(|it| *it != US).map(|it| address(it, wan)));
        Some(Input::Resolved { name: HOST.to_owned(), addresses: numbers.map(ip).collect() })
    }
}

/// Sorts the parts of a failure, because their order is not specified. Reduces a long list to its length.
fn sorted(mut event: PoolEvent) -> PoolEvent {
    if let PoolEvent::RetryFailed { reason, .. } | PoolEvent::GaveUp { reason, .. } = &mut event {
        let mut parts: Vec<&str> = reason.split("; ").collect();
        let omitted = parts.last().and_then(|last| last.strip_prefix("and ")?.strip_suffix(" more")?.parse().ok());
        let count = omitted.map_or(parts.len(), |omitted: usize| parts.len() - 1 + omitted);
        parts.sort_unstable();
        *reason = if count > 5 { format!("{count} errors") } else { parts.join("; ") };
    }
    event
}

/// Checks several attempts to join a pool. The test stands in for the driver and for the contacted agents.
pub(super) fn retries(rng: &mut Rng) -> CheckOutcome {
    let (wan, has_host, has_leader) = (rng.one_in(2), rng.one_in(3), !rng.one_in(3));
    let mut commands = vec![draw_command(rng)];
    commands.extend(rng.one_in(3).then(|| ("second".to_owned(), "the discovery command \"second\"".to_owned())));
    let mut join: Vec<String> = commands.iter().map(|(command, _)| format!(" exec= {command} ")).collect();
    if rng.one_in(3) {
        join.push(" key=it's provider=gce".to_owned());
        let command = r"discover -q addrs 'key=it'\''s provider=gce' # cloud auto-join";
        commands.push((command.to_owned(), "the discovery for provider=gce".to_owned()));
    }
    join.extend(has_host.then(|| HOST.to_owned()));
    let (interval, max) = (secs(*rng.pick(&[1, 3, 9])), *rng.pick(&[0, 0, 0, 1, 3]));
    let mut config = peers::wan_server(US, "dc1");
    config.bootstrap = has_leader.then(|| peers::voters(&[US]));
    match &mut config.wan {
        Some(pool) if wan => pool.retry = Retry { join, interval, max },
        _ => (config.gossip.retry_join, config.gossip.retry_interval, config.gossip.retry_max) = (join, interval, max),
    }
    let mut cluster = Cluster::single(&config, rng);
    let lookups: Vec<String> =
        commands.iter().map(|(command, _)| command.clone()).chain(has_host.then(|| HOST.to_owned())).collect();
    let lookups = BTreeSet::from_iter(lookups);
    let (mut failures, mut was_joined) = (0, false);
    for _ in 0..6 {
        same!(RULE, cluster.lookups.drain(..).collect::<BTreeSet<_>>(), lookups, "the lookups of an attempt");
        let mut attempt = Attempt::default();
        cluster.feed(US, Input::Discovered { command: "unknown".to_owned(), output: Ok(ip(98).to_string().into()) });
        for (command, start) in &commands {
            if let Some(output) = attempt.draw_output(rng, wan, start) {
                cluster.feed(US, Input::Discovered { command: command.clone(), output });
            }
        }
        if let Some(input) = has_host.then(|| attempt.draw_lookup(rng, wan)).flatten() {
            cluster.feed(US, input);
        }
        let (joins, succeeds) = (cluster.take_joins(), rng.one_in(3));
        same!(RULE, joins.keys().copied().collect::<BTreeSet<_>>(), attempt.contacted, "the contacted addresses");
        let mut joined = 0;
        for (to, seq) in joins {
            let answers = succeeds && !rng.one_in(3);
            cluster.end_join(wan, (to, seq), answers);
            joined += usize::from(answers);
            attempt.errors.extend((!answers).then(|| format!("Failed to join {}: dial tcp {to}: refused", to.ip())));
        }
        if !attempt.lasts.is_zero() {
            cluster.run(attempt.lasts - millis(1));
            same!(RULE, cluster.take_pool_events(wan), Vec::new(), "the notices before a timeout");
            cluster.run(millis(1));
        }
        let errors = [attempt.command_errors.clone(), attempt.errors].concat();
        let (mut expected, mut again_in) = (Vec::new(), interval);
        if joined > 0 || errors.is_empty() {
            expected.extend(attempt.command_errors.into_iter().map(|reason| PoolEvent::DiscoveryFailed { reason }));
            expected.extend(
                (!was_joined || failures > 0).then_some(PoolEvent::RetrySucceeded { contacted: joined + attempt.own }),
            );
            (failures, was_joined) = (0, true);
        } else {
            failures += 1;
            let reason = errors.join("; ");
            again_in = if was_joined || max > 0 { interval } else { interval.min(secs(1 << (failures - 1))) };
            if !was_joined && (1..=failures).contains(&max) && attempt.own == 0 {
                expected.push(PoolEvent::GaveUp { attempts: failures, reason });
            } else if !was_joined || failures == 1 {
                expected.push(PoolEvent::RetryFailed { attempt: failures, reason, again_in });
            }
        }
        let gives_up = matches!(expected[..], [PoolEvent::GaveUp { .. }]);
        let texts =
            |events: Vec<PoolEvent>| events.into_iter().map(|it| sorted(it).to_string()).collect::<BTreeSet<_>>();
        same!(RULE, texts(cluster.take_pool_events(wan)), texts(expected), "the notices of an attempt");
        cluster.run(if gives_up { interval * 2 } else { again_in - millis(1) });
        same!(RULE, cluster.lookups, Vec::<String>::new(), "the lookups before the next attempt");
        if gives_up {
            return Ok(());
        }
        cluster.run(millis(1));
    }
    let addresses = vec!["exec=list".to_owned(), "provider=gce key=secret".to_owned()];
    let request = agent::Request::Join { addresses, wan };
    let errors = vec![COMMAND_REFUSED.to_owned(), COMMAND_REFUSED.replace("exec=", "provider=")];
    let refusal = Some(Err(Error::JoinFailed(errors)));
    same!(RULE, cluster.try_call(US, request), refusal, "the reply to a join with a command");
    Ok(())
}

/// Checks an attempt with hundreds of addresses, which come from the setting, a host name or a command.
pub(super) fn long_lists(rng: &mut Rng) -> CheckOutcome {
    let wan = rng.one_in(2);
    let port = address(US, wan).port();
    let ips: Vec<IpAddr> = (10..rng.between(267, 600) as usize).map(ip).collect();
    let texts: Vec<String> = ips.iter().map(IpAddr::to_string).collect();
    let (join, result) = match rng.below(3) {
        0 => (texts, None),
        1 => (vec![HOST.to_owned()], Some(Input::Resolved { name: HOST.to_owned(), addresses: ips.clone() })),
        _ => {
            let output = Ok(texts.join(" ").into());
            (vec!["exec=list".to_owned()], Some(Input::Discovered { command: "list".to_owned(), output }))
        }
    };
    let mut config = peers::wan_server(US, "dc1");
    match &mut config.wan {
        Some(pool) if wan => pool.retry = Retry { join, interval: secs(30), max: 0 },
        _ => config.gossip.retry_join = join,
    }
    let mut cluster = Cluster::single(&config, rng);
    if let Some(input) = result {
        cluster.feed(US, input);
    }

    let mut contacted = BTreeSet::new();
    for _ in 0..ips.len() {
        let joins = cluster.take_joins();
        if joins.is_empty() {
            break;
        }
        same!(RULE, joins.len().max(48), 48, "the most concurrent attempts");
        for (to, seq) in joins {
            contacted.insert(to);
            cluster.end_join(wan, (to, seq), false);
        }
        cluster.run(millis(1));
    }
    let expected: BTreeSet<_> = ips.iter().map(|ip| SocketAddr::new(*ip, port)).collect();
    same!(RULE, contacted, expected, "the contacted addresses");

    let reason = format!("Failed to join 10.0.0.11: dial tcp 10.0.0.11:{port}: refused; and {} more", ips.len() - 1);
    let failure = PoolEvent::RetryFailed { attempt: 1, reason, again_in: secs(1) };
    same!(RULE, cluster.take_pool_events(wan), vec![failure], "the notice of the attempt");
    Ok(())
}

/// Checks when `retry_join` runs again after a successful join. The agent may join again only while its gossip pool
/// lacks a required member.
pub(super) fn completeness(rng: &mut Rng) -> CheckOutcome {
    let (wan, has_leader, interval) = (rng.one_in(2), !rng.one_in(3), secs(2));
    let (mut config, join) = (peers::wan_server(US, "dc1"), vec!["exec=list".to_owned()]);
    config.bootstrap = has_leader.then(|| peers::voters(&[US]));
    match &mut config.wan {
        Some(pool) if wan => pool.retry = Retry { join, interval, max: 0 },
        _ => (config.gossip.retry_join, config.gossip.retry_interval) = (join, interval),
    }
    let mut cluster = Cluster::single(&config, rng);
    // Each member is unknown (0), alive (1), failed (2) or has left (3).
    let mut members = [(10, "dc1", 0), (11, "dc2", 0), (12, "dc2", 0), (13, "dc3", 0)];
    for incarnation in 1..12 {
        if cluster.lookups.drain(..).count() > 0 {
            cluster.feed(US, Input::Discovered { command: "list".to_owned(), output: Ok(ip(US).to_string().into()) });
        }
        let (number, datacenter, state) = &mut members[if wan { rng.below(4) as usize } else { 0 }];
        *state = *rng.pick(&[1, 1, 2, 3]);
        let identity = if wan { peers::wan_identity(*number, datacenter) } else { peers::client(*number).identity() };
        let ends = [peers::dead(&identity.name, incarnation), peers::left(&identity.name, incarnation)];
        cluster.gossip(*number, wan, &[peers::alive(identity, incarnation)]);
        cluster.gossip(*number, wan, &ends[..*state - 1]);
        let has =
            |name: &str, wanted| members.iter().any(|(_, datacenter, state)| *datacenter == name && *state == wanted);
        let is_complete = if wan {
            (has("dc2", 1) || has("dc3", 1)) && ["dc2", "dc3"].into_iter().all(|name| has(name, 1) || !has(name, 2))
        } else {
            has_leader && has("dc1", 1)
        };
        cluster.run(interval);
        same!(RULE, cluster.lookups.len(), usize::from(!is_complete), "the attempts with the members {members:?}");
    }
    Ok(())
}

/// Runs the agent for `seconds`, and answers each lookup with the agent's own address. Returns the seconds at which the
/// agent started an attempt. The agent must have joined once, and have only one entry.
fn attempts_during(cluster: &mut Cluster, seconds: u64) -> Vec<u64> {
    let mut starts = Vec::new();
    for second in 1..=seconds {
        cluster.run(secs(1));
        for text in std::mem::take(&mut cluster.lookups) {
            starts.push(second);
            let answer = match text.as_str() {
                HOST => Input::Resolved { name: text, addresses: vec![ip(US)] },
                _ => Input::Discovered { command: text, output: Ok(ip(US).to_string().into()) },
            };
            cluster.feed(US, answer);
        }
    }
    starts
}

/// Checks that an agent without a leader makes fewer lookups while it knows a live server, but still one a minute. The
/// backoff must end with the outage and with the last server, and must not apply to a host name.
pub(super) fn backoff(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "join/backoff";
    let entry = *rng.pick(&["exec=list", "provider=aws tag_key=a tag_value=b", HOST]);
    let interval = *rng.pick(&[1, 5, 30]);
    let mut config = if rng.one_in(2) { peers::server(US) } else { peers::client(US) };
    config.gossip.retry_join = vec![entry.to_owned()];
    config.gossip.retry_interval = secs(interval);
    let mut cluster = Cluster::single(&config, rng);
    cluster.gossip(9, false, &[peers::alive(peers::client(9).identity(), 1)]);
    cluster.gossip(9, false, &[peers::alive(peers::server(10).identity(), 1)]);
    let gaps = |starts: &[u64]| starts.windows(2).map(|pair| pair[1] - pair[0]).collect::<Vec<_>>();

    let outage = attempts_during(&mut cluster, 300);
    let problem = format_args!("{entry} with an interval of {interval} s was tried at {outage:?}");
    require!(outage.len() >= 5 && gaps(&outage).iter().all(|gap| (interval..=50).contains(gap)), RULE, "{problem}");
    let last_gap = if entry == HOST { interval } else { 50 };
    require!(gaps(&outage).ends_with(&[last_gap; 2]), RULE, "{problem}");

    if !config.server {
        routes::report(&mut cluster, 10, Some((10, 1)));
        routes::report(&mut cluster, 10, None);
        let next_outage = attempts_during(&mut cluster, interval);
        same!(RULE, next_outage.len(), 1, "the attempts in the first interval of the next outage");
    }

    cluster.gossip(9, false, &[peers::dead("n10", 1)]);
    let without_server = attempts_during(&mut cluster, interval * 3);
    same!(RULE, gaps(&without_server), vec![interval; 2], "the pauses without a live server");
    Ok(())
}
