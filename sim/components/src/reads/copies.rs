//! Checks which reads a client agent sends for its copy of a key prefix, and when the copy may answer a call.

use lictor_core::api::acl::{self, NewToken};
use lictor_core::api::{Call, Error, ReadOptions, Reply, Request, Response};
use lictor_core::config::DefaultPolicy;
use lictor_core::id::Index;
use lictor_core::io::Input;
use lictor_core::rng::Rng;
use lictor_core::rpc::{Body, ForwardOutcome};
use lictor_core::time::Duration;

use crate::harness::cluster::{Cluster, Shape, TICK};
use crate::harness::requests::{blocking, bytes, index_of, list, put, with_token};
use crate::harness::{CheckOutcome, RngExt as _};

const SERVER: usize = 0;
const CLIENT: usize = 1;

/// A kind of call that the client agent has sent to the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Upstream {
    /// A read of the changes to a copy.
    Changes,
    /// A client's own call.
    Forwarded,
}

fn listing() -> Request {
    list("app/", ReadOptions::default())
}

/// Returns a blocking query that creates the copy, and returns at once because its index is outdated.
fn outdated_query() -> Request {
    blocking(listing(), Index(1), None)
}

/// Starts a server with the keys `app/a` and `app/b`, and a client agent.
fn start(rng: &mut Rng, has_acls: bool) -> Result<Cluster, String> {
    let mut cluster = Cluster::start(rng, Shape::of(1, 1), |config| {
        if has_acls {
            config.acl.datacenter = Some("dc1".to_owned());
            config.acl.master_token = Some("root".to_owned());
            config.acl.by_default = DefaultPolicy::Deny;
        }
    })?;
    cluster.must(SERVER, put("app/a", 1))?;
    cluster.must(SERVER, put("app/b", 1))?;
    Ok(cluster)
}

/// Clears the recorded messages, and returns the reads of keys among them.
fn take_upstream(cluster: &mut Cluster) -> Vec<Upstream> {
    let kind = |request: &Request| match request {
        Request::Changes(_) => Some(Upstream::Changes),
        Request::Kv(_) => Some(Upstream::Forwarded),
        _ => None,
    };
    let kinds = cluster.forwards().filter_map(|(_, forward)| kind(&forward.call.request)).collect();
    cluster.sent.clear();
    kinds
}

/// Returns the keys of a listing, without the metadata that depends on the route.
fn keys(reply: Reply) -> Result<Vec<String>, Error> {
    let Response::KvEntries(read) = reply? else { return Ok(Vec::new()) };
    Ok(read.value.iter().map(|entry| String::from_utf8_lossy(&entry.key).into_owned()).collect())
}

/// Checks that blocking queries share one read at the server, and that only the changed key crosses the network.
pub(super) fn shared_read(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "copies/shared-read";
    let mut cluster = start(rng, false)?;
    let query = Call::new(blocking(listing(), index_of(cluster.must(SERVER, listing())?), None));
    let ids: Vec<_> = (0..rng.between(2, 8)).map(|_| cluster.send(CLIENT, query.clone())).collect();
    same!(RULE, cluster.agents[SERVER].open_calls(), (1, 0), "the server's calls for {} queries", ids.len());

    cluster.sent.clear();
    cluster.must(SERVER, put("other", 1))?;
    same!(RULE, cluster.sent.len(), 0, "the messages after a write outside the prefix");

    cluster.must(SERVER, put("app/b", 2))?;
    let mut transferred = Vec::new();
    for sent in &cluster.sent {
        if let Body::ForwardReply { outcome: ForwardOutcome::Reply(Ok(Response::Changes(read))), .. } =
            &sent.envelope.body
        {
            transferred.extend(read.value.events.iter().flat_map(|event| &event.entries).map(|it| it.key.clone()));
        }
    }
    same!(RULE, transferred, [bytes("app/b")], "the keys that the server sends after a write");

    let expected = cluster.ask(SERVER, listing())?;
    for id in ids {
        same!(RULE, cluster.reply(id, "a woken query")?, expected, "the reply to a woken query");
    }
    same!(RULE, cluster.agents[SERVER].open_calls(), (0, 0), "the server's calls after the last query");
    Ok(())
}

/// Checks that a call is answered only by a read that was sent after the call arrived. Calls that arrive during one read
/// share the next.
pub(super) fn freshness(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "copies/freshness";
    let mut cluster = start(rng, false)?;
    cluster.must(CLIENT, outdated_query())?;
    let before = cluster.ask(SERVER, listing())?;
    cluster.sent.clear();

    cluster.intercepts = Some(|sent| sent.envelope.body.is_reply());
    let early = cluster.send(CLIENT, Call::new(listing()));
    cluster.must(SERVER, put("app/c", 1))?;
    let late: Vec<_> = (0..rng.between(1, 4)).map(|_| cluster.send(CLIENT, Call::new(listing()))).collect();
    same!(RULE, take_upstream(&mut cluster), [Upstream::Changes], "the reads before the first reply");

    cluster.intercepts = None;
    let delayed = cluster.intercepted.remove(0);
    cluster.deliver(&delayed);
    same!(RULE, cluster.reply(early, "the first call")?, before, "the reply to a call that precedes a write");
    let after = cluster.ask(SERVER, listing())?;
    for id in late {
        same!(RULE, cluster.reply(id, "a later call")?, after, "the reply to a call that follows a write");
    }
    same!(RULE, take_upstream(&mut cluster), [Upstream::Changes], "the reads after the first reply");
    Ok(())
}

/// Checks that an unused copy causes no traffic, and is kept for two minutes.
pub(super) fn idle(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "copies/idle";
    const KEPT_FOR: Duration = Duration::from_secs(120);
    let mut cluster = start(rng, false)?;
    let query = blocking(listing(), index_of(cluster.must(SERVER, listing())?), None);
    let id = cluster.send(CLIENT, Call::new(query));
    cluster.feed(CLIENT, Input::Hangup { id });
    same!(RULE, cluster.agents[SERVER].open_calls(), (0, 0), "the server's calls after a disconnection");

    for (pause, expected) in [(KEPT_FOR - TICK, Upstream::Changes), (KEPT_FOR, Upstream::Forwarded)] {
        cluster.sent.clear();
        cluster.must(SERVER, put("app/a", rng.below(9) as usize))?;
        cluster.run(pause);
        same!(RULE, take_upstream(&mut cluster), [], "the reads for an unused copy");

        same!(RULE, cluster.ask(CLIENT, listing())?, cluster.ask(SERVER, listing())?, "a listing after {pause:?}");
        same!(RULE, take_upstream(&mut cluster), [expected], "the reads for a listing after {pause:?}");
    }
    Ok(())
}

/// Checks that each token has its own copy. After the server has refused a token, the agent forwards that token's calls for
/// ten seconds.
pub(super) fn tokens(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "copies/tokens";
    const REFUSED_FOR: Duration = Duration::from_secs(10);
    let mut cluster = start(rng, true)?;
    let query =
        |cluster: &mut Cluster, token: &str| cluster.call(CLIENT, with_token(token, outdated_query())).map(keys);
    let readable = |keys: &[&str]| Ok(keys.iter().map(ToString::to_string).collect::<Vec<_>>());

    same!(RULE, query(&mut cluster, "root")?, readable(&["app/a", "app/b"]), "the keys of the management token");
    cluster.sent.clear();
    same!(RULE, query(&mut cluster, "narrow")?, Err(Error::UnknownToken), "the keys of an unknown token");
    same!(RULE, take_upstream(&mut cluster), [Upstream::Changes, Upstream::Forwarded], "the reads of an unknown token");

    let [id, kind, rules] = ["narrow", "client", r#"key "app/a" { policy = "read" }"#].map(str::to_owned);
    cluster.must(SERVER, acl::Request::Set(NewToken { id, kind, rules, ..NewToken::default() }))?;
    for (pause, expected) in [(REFUSED_FOR - TICK, Upstream::Forwarded), (TICK, Upstream::Changes)] {
        cluster.run(pause);
        cluster.sent.clear();
        same!(RULE, query(&mut cluster, "narrow")?, readable(&["app/a"]), "the keys of a narrow token");
        same!(RULE, take_upstream(&mut cluster), [expected], "the reads of a token that was refused");
    }
    Ok(())
}
