//! Tests limits on the rate and size of requests, and transactions that need protocol version 10.

use lictor_core::api::agent::{self, Reloadable, ServiceDefinition};
use lictor_core::api::rate_limit::{Rate, RateLimits};
use lictor_core::api::session::{self, NewSession, Ttl};
use lictor_core::api::{Consistency, Error, Reply, Response};
use lictor_core::config::DownPolicy;
use lictor_core::error::Busy;
use lictor_sim::Cluster;

use super::guarded::{CLIENT, ROOT, guarded};
use crate::quiet::three_servers;
use crate::support::{ClusterExt as _, DONE, SECOND, get, put};

/// Applies `change` to the rate limits of the agents on `hosts`, and reloads these agents.
fn set_rates(cluster: &mut Cluster, hosts: &[u64], change: impl Fn(&mut RateLimits)) {
    for host in hosts {
        let mut settings = Reloadable::of(cluster.agent(*host).view().config());
        change(&mut settings.rate_limits);
        cluster.ask_as(*host, ROOT, agent::Request::Reconfigure(Box::new(settings))).unwrap();
    }
}

fn admit_nothing(rates: &mut RateLimits) {
    let nothing = Some(Rate::new(0.0, 0));
    (rates.client, rates.reads, rates.writes) = (nothing, nothing, nothing);
}

fn exceeded(reply: &Reply) -> Option<Busy> {
    if let Err(Error::Busy { what, .. }) = reply { Some(*what) } else { None }
}

#[test]
fn client_agent_allows_a_burst_and_then_enforces_its_rate() {
    let mut cluster = guarded(1, DownPolicy::ExtendCache);
    set_rates(&mut cluster, &[CLIENT], |rates| rates.client = Some(Rate::new(0.5, 3)));
    let accepted =
        |cluster: &mut Cluster| (0..6).filter(|_| cluster.ask_as(CLIENT, ROOT, put("k", "v")) == DONE).count();
    assert_eq!(accepted(&mut cluster), 3);
    assert_eq!(exceeded(&cluster.ask_as(CLIENT, ROOT, get("k", Consistency::Stale))), Some(Busy::ClientRate));
    cluster.run(SECOND * 4);
    assert_eq!(accepted(&mut cluster), 2);
    set_rates(&mut cluster, &[CLIENT], |rates| rates.client = None);
    assert_eq!(accepted(&mut cluster), 6);
}

#[test]
fn servers_limit_reads_and_writes_separately() {
    let mut cluster = three_servers(2);
    let (leader, follower) = (cluster.run_until_leader(), cluster.follower());
    set_rates(&mut cluster, &[leader], |rates| rates.writes = Some(Rate::new(0.001, 1)));
    assert_eq!(cluster.ask(follower, put("k", "v")), DONE);
    assert_eq!(exceeded(&cluster.ask(follower, put("rejected", "v"))), Some(Busy::LeaderRate));
    assert_eq!(cluster.get("rejected"), Ok(None));

    set_rates(&mut cluster, &[follower], |rates| rates.reads = Some(Rate::new(0.001, 1)));
    let read = |cluster: &mut Cluster, host| exceeded(&cluster.ask(host, get("k", Consistency::Stale)));
    assert_eq!([follower, follower, leader].map(|host| read(&mut cluster, host)), [None, Some(Busy::ServerRate), None]);

    set_rates(&mut cluster, &[leader, follower], |rates| rates.is_permissive = true);
    assert_eq!((read(&mut cluster, follower), cluster.ask(follower, put("k", "w"))), (None, DONE));
}

#[test]
fn agents_keep_working_while_every_request_is_rejected() {
    let mut cluster = guarded(3, DownPolicy::Deny);
    let ttl = Ttl { text: "10s".to_owned(), nanos: 10_000_000_000 };
    let create = session::Request::Create(NewSession { ttl, checks: Some(Vec::new()), ..NewSession::default() });
    let Ok(Response::SessionCreated(id)) = cluster.ask_as(CLIENT, ROOT, create) else { panic!("no session") };
    set_rates(&mut cluster, &[1, 2, 3, CLIENT], admit_nothing);
    assert_eq!(exceeded(&cluster.ask_as(CLIENT, ROOT, put("k", "v"))), Some(Busy::ClientRate));

    let leader = cluster.run_until_leader();
    cluster.power_off(leader);
    cluster.run(SECOND * 8);
    assert_ne!(cluster.run_until_leader(), leader);

    // The token has expired from the client agent's cache, so this call also needs a server to resolve the token.
    let web = ServiceDefinition { name: "web".to_owned(), ..ServiceDefinition::default() };
    cluster.ask_as(CLIENT, ROOT, agent::Request::RegisterService(Box::new(web))).unwrap();
    cluster.wait_for("the service is in the catalog", SECOND * 5, |cluster| {
        cluster.leading_agent().store().service("n9", "web").is_some()
    });
    let renewed = cluster.ask_as(CLIENT, ROOT, session::Request::Renew { id: id.to_string() });
    assert!(matches!(renewed, Ok(Response::Renewed(_))), "{renewed:?}");
    cluster.wait_for("the session expires", SECOND * 30, |cluster| !cluster.leading_agent().store().session_exists(id));
}
