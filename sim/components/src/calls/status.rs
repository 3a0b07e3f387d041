//! Checks what an agent reports about itself: its statistics, its gossip tags and its wall-clock time.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use lictor_core::api::{Call, ReadOptions, Response, agent, operator, status};
use lictor_core::config::{Config, DefaultPolicy, Wan};
use lictor_core::io::Input;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use crate::harness::cluster::{Cluster, Shape, TICK, millis};
use crate::harness::requests::put;
use crate::harness::{CheckOutcome, RngExt as _, address, peer};

/// Returns the information in an agent's published view.
fn info(cluster: &Cluster, host: usize) -> Result<Box<agent::AgentInfo>, String> {
    match cluster.agents[host].view().answer(cluster.now, &Call::new(agent::Request::AgentInfo)) {
        Some(Ok(Response::AgentInfo(info))) => Ok(info),
        other => Err(violation!("status/statistics", "a view answered a request for its statistics with {other:?}")),
    }
}

/// Compares the statistics of each agent with the cluster's known state.
pub(super) fn statistics(rng: &mut Rng) -> CheckOutcome {
    let servers = *rng.pick(&[1, 2, 3]);
    let mut cluster =
        Cluster::start(rng, Shape::of(servers, 1), |config| "9.9".clone_into(&mut config.settings.version))?;
    let leader = cluster.leader();
    cluster.must(servers, put("k", 1))?;
    let misdirected =
        cluster.forwards().last().map(|(sent, _)| sent.envelope.clone()).expect("the put should be forwarded");
    cluster.run(millis(rng.between(200, 400)));
    let members = (0..servers).map(|at| format!("{{Suffrage:Voter ID:{} Address:{}}}", peer(at).0, address(at)));
    let members = format!("[{}]", members.collect::<Vec<_>>().join(" "));
    for host in 0..=servers {
        let (services, dropped, level) = (rng.below(3), rng.below(3), *rng.pick(&["debug", "warn"]));
        for number in 0..services {
            let checks = vec![agent::CheckDefinition { ttl: millis(60_000), ..agent::CheckDefinition::default() }; 2];
            let service = agent::ServiceDefinition { name: format!("s{number}"), checks, ..Default::default() };
            cluster.must(host, agent::Request::RegisterService(Box::new(service)))?;
            // A server also counts its built-in service.
            same!(
                "status/statistics",
                info(&cluster, host)?.stats["agent"]["services"],
                (number + 1 + u64::from(host < servers)).to_string(),
                "services"
            );
        }
        cluster.must(host, agent::Request::SetLogLevel(level.to_owned()))?;
        same!("status/log-level", info(&cluster, host)?.config.log_level, level, "the log level of host {host}");
        for _ in 0..dropped {
            let mut envelope = misdirected.clone();
            (envelope.from, envelope.to) = *rng.pick(&[(peer(host), peer(host)), (peer(8), peer(9))]);
            cluster.feed(host, Input::Packet(envelope.into()));
        }
        let raft = cluster.agents[host].raft();
        let (index, term) = (cluster.agents[host].store().index().to_string(), raft.status().term.to_string());
        let mut expected = vec![
            ("agent", "checks", (services * 2).to_string()),
            ("agent", "check_ttls", (services * 2).to_string()),
            ("agent", "check_monitors", "0".to_owned()),
            ("build", "version", "9.9".to_owned()),
            ("peers", "dropped_messages", dropped.to_string()),
            ("consul", "server", (host < servers).to_string()),
        ];
        if host < servers {
            let contact =
                if host == leader { "0".to_owned() } else { format!("{:?}", cluster.now.since(raft.last_contact())) };
            expected.extend(["commit_index", "applied_index"].map(|name| ("raft", name, index.clone())));
            expected.extend([
                ("consul", "leader", (host == leader).to_string()),
                ("consul", "leader_addr", address(leader).to_string()),
                ("raft", "state", if host == leader { "Leader" } else { "Follower" }.to_owned()),
                ("raft", "term", term),
                ("raft", "last_log_index", raft.log().last().index.to_string()),
                ("raft", "last_contact", contact),
                ("raft", "latest_configuration", members.clone()),
                ("raft", "num_peers", (servers - 1).to_string()),
            ]);
        } else {
            expected.push(("consul", "known_servers", servers.to_string()));
        }
        let stats = info(&cluster, host)?.stats;
        for (section, name, value) in expected {
            let found = stats.get(section).and_then(|section| section.get(name));
            same!("status/statistics", found, Some(&value), "{section}.{name} on host {host}");
        }
        check_members(&mut cluster, host, servers)?;
    }
    Ok(())
}

fn check_members(cluster: &mut Cluster, host: usize, servers: usize) -> CheckOutcome {
    let addresses = Response::Peers((0..servers).map(address).collect());
    same!("status/peers", cluster.must(host, status::Request::Peers)?, addresses, "the peers on host {host}");
    let count = cluster.agents[host].view().servers().voter_count();
    same!("status/peers", count, if host < servers { servers } else { 0 }, "the servers in the view of host {host}");
    let listed = match cluster.must(host, operator::Request::RaftConfiguration { read: ReadOptions::default() })? {
        Response::RaftConfiguration(listed) => listed.servers,
        _ => Vec::new(),
    };
    let server = |at: usize| operator::RaftServer {
        id: peer(at),
        node: Some(format!("n{}", at + 1)),
        address: address(at),
        leader: at == cluster.leader(),
        voter: true,
    };
    same!("status/peers", listed, (0..servers).map(server).collect::<Vec<_>>(), "the configuration on host {host}");
    Ok(())
}

fn draw_config(rng: &mut Rng) -> Config {
    let mut config = Config::new(peer(0), "n".repeat(*rng.pick(&[0, 2, 124, 125, 128, 129])), address(0));
    let mut maybe = |text: &str| rng.one_in(2).then(|| text.to_owned());
    (config.acl.datacenter, config.acl.token, config.acl.agent_token) = (maybe("dc1"), maybe("t"), maybe("a"));
    (config.settings.version, config.settings.revision) = ("9.9".to_owned(), maybe("abc").unwrap_or_default());
    (config.server, config.exec.enabled, config.acl.enforced.version_8) = (rng.one_in(2), rng.one_in(2), rng.one_in(2));
    (config.settings.bootstrap, config.settings.dev_mode) = (rng.one_in(2), rng.one_in(2));
    config.acl.by_default = *rng.pick(&[DefaultPolicy::Allow, DefaultPolicy::Deny]);
    config.gossip.bootstrap_expect = rng.below(3) as u32;
    let wan = SocketAddr::new(address(rng.below(2) as usize).ip(), 9_302);
    config.wan = rng.one_in(2).then(|| Wan::new(wan));
    config
}

/// Generates random agent configurations, and checks that each one produces the documented gossip tags.
pub(super) fn tags(rng: &mut Rng) -> CheckOutcome {
    for _ in 0..40 {
        let mut config = draw_config(rng);
        let (port, expected) = *rng.pick(&[(None, 8_302), (Some(-1), 8_302), (Some(9_302), 9_302)]);
        config.settings.ports = port.map(|port| ("SerfWan".to_owned(), port)).into_iter().collect();
        same!("config/wan-port", config.wan_port(), expected, "the WAN port for the setting {port:?}");
        let Config { server, acl, settings, gossip, exec, name, .. } = &config;
        let (has_acl, wan) = (acl.datacenter.is_some(), config.wan.as_ref().filter(|_| *server));
        let one_if = |holds: bool| holds.then(|| "1".to_owned());
        let common = [
            ("role", Some(if *server { "consul" } else { "node" }.to_owned())),
            ("dc", Some("dc1".to_owned())),
            ("acls", one_if(has_acl)),
            ("lictor", Some(if settings.revision.is_empty() { "9.9" } else { "9.9 (abc)" }.to_owned())),
            ("port", server.then(|| "8300".to_owned())),
            ("bootstrap", one_if(*server && settings.bootstrap)),
            ("expect", (*server && gossip.bootstrap_expect != 0).then(|| gossip.bootstrap_expect.to_string())),
        ];
        let in_lan = [
            ("exec", Some(u8::from(exec.enabled).to_string())),
            ("wan_join_port", wan.map(|_| "9302".to_owned())),
            ("wan_join_addr", wan.map(|wan| wan.address.ip().to_string()).filter(|ip| ip != "10.0.0.1")),
            ("in_memory", None),
        ];
        let in_wan = [("exec", None), ("in_memory", one_if(settings.dev_mode))];
        let wan_name = config.wan_identity().map(|identity| identity.name);
        same!("config/tags", wan_name, wan.map(|_| format!("{name}.dc1")), "the name in the WAN pool");
        for (identity, own) in [(Some(config.identity()), &in_lan[..]), (config.wan_identity(), &in_wan[..])] {
            let Some(identity) = identity else { continue };
            let tags: BTreeMap<String, String> = identity.tags.into_iter().collect();
            for (tag, value) in common.iter().chain(own) {
                same!("config/tags", tags.get(*tag), value.as_ref(), "the tag {tag} among {tags:?}");
            }
        }
        let is_valid = (1..=if wan.is_some() { 124 } else { 128 }).contains(&name.len());
        same!("config/name", config.check().is_ok(), is_valid, "whether a name of {} bytes is valid", name.len());
    }
    Ok(())
}

/// Sets an agent's wall clock repeatedly, and checks that the agent ignores corrections of less than a second.
pub(super) fn wall_clock(rng: &mut Rng) -> CheckOutcome {
    let (epoch, second) = (Duration::from_secs(1_500_000_000), millis(1_000));
    let mut cluster = Cluster::start(rng, Shape::LONE, |_| {})?;
    let mut known = None;
    for _ in 0..12 {
        same!("clock/time-of-day", cluster.agents[0].time_of_day(cluster.now), known, "the wall-clock time");
        let (error, pause) = (*rng.pick(&[TICK, second - TICK, second, second * 60]), millis(rng.below(300)));
        let time = if rng.one_in(2) { known.unwrap_or(epoch) + error } else { known.unwrap_or(epoch) - error };
        cluster.feed(0, Input::TimeOfDay(time));
        cluster.run(pause);
        known = Some(known.filter(|_| error < second).unwrap_or(time) + pause);
    }
    Ok(())
}
