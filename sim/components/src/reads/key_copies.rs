//! Checks that equal watches of a key share a copy on their client agent, and get the answers that a server would give.

use lictor_core::api::acl::{self, NewToken};
use lictor_core::api::{Call, Consistency, ReadOptions, Request, Response, kv};
use lictor_core::config::DefaultPolicy;
use lictor_core::id::{CallId, Index};
use lictor_core::io::Input;
use lictor_core::rng::Rng;
use lictor_core::rpc::{Body, ForwardOutcome};
use lictor_core::time::Duration;

use crate::harness::cluster::{Cluster, Shape};
use crate::harness::requests::{blocking, bytes, get, index_of, list, put};
use crate::harness::{CheckOutcome, RngExt as _};

const SERVER: usize = 0;
const CLIENT: usize = 1;
const KEY: &str = "config";

fn read(key: &str) -> Request {
    get(key, ReadOptions::default())
}

/// Starts a server that stores `KEY`, and a client agent.
fn start(rng: &mut Rng) -> Result<Cluster, String> {
    let mut cluster = Cluster::start(rng, Shape::of(1, 1), |_| {})?;
    cluster.must(SERVER, put(KEY, 1))?;
    Ok(cluster)
}

/// Returns a query that waits for the next change to the result of `request`.
fn watch(cluster: &mut Cluster, request: Request) -> Result<Call, String> {
    let index = index_of(cluster.must(SERVER, request.clone())?);
    Ok(Call::new(blocking(request, index, None)))
}

fn send_many(cluster: &mut Cluster, count: u64, call: &Call) -> Vec<CallId> {
    (0..count).map(|_| cluster.send(CLIENT, call.clone())).collect()
}

/// Returns the number of entries in the recorded replies.
fn transferred_values(cluster: &Cluster) -> usize {
    let values = |body: &Body| match body {
        Body::ForwardReply { outcome: ForwardOutcome::Reply(Ok(response)), .. } => match response {
            Response::KvEntries(read) => read.value.len(),
            Response::Changes(read) => read.value.events.iter().map(|event| event.entries.len()).sum(),
            _ => 0,
        },
        _ => 0,
    };
    cluster.sent.iter().map(|sent| values(&sent.envelope.body)).sum()
}

/// Returns the number of recorded reads for copies.
fn copy_reads(cluster: &Cluster) -> usize {
    cluster.forwards().filter(|(_, forward)| matches!(forward.call.request, Request::Changes(_))).count()
}

fn blocked_on_server(cluster: &Cluster) -> usize {
    cluster.agents[SERVER].open_calls().0
}

/// Checks that a new value crosses the network once per consistency mode, however many queries wait for it.
pub(super) fn shared_value(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "copies/shared-key";
    let mut cluster = start(rng)?;

    for size in 2..5 {
        let mut ids = Vec::new();
        for consistency in [Consistency::Default, Consistency::Stale, Consistency::Consistent] {
            let query = watch(&mut cluster, get(KEY, ReadOptions { consistency, ..ReadOptions::default() }))?;
            ids.extend(send_many(&mut cluster, rng.between(3, 20), &query));
        }
        same!(RULE, blocked_on_server(&cluster), 3, "the server's calls for {} queries", ids.len());

        cluster.sent.clear();
        cluster.feed(CLIENT, Input::Hangup { id: ids.remove(0) });
        cluster.must(SERVER, put("config/below", size))?;
        same!(RULE, cluster.sent.len(), 0, "the messages after a disconnection and a write to a longer key");

        cluster.must(SERVER, put(KEY, size))?;
        same!(RULE, transferred_values(&cluster), 3, "the values that the server sends after a write");
        let expected = cluster.ask(SERVER, read(KEY))?;
        for id in ids {
            same!(RULE, cluster.reply(id, "a woken query")?, expected, "the reply to a woken query");
        }
        same!(RULE, cluster.agents[SERVER].open_calls(), (0, 0), "the server's calls after the last query");
    }
    Ok(())
}

/// Checks that a lone watch and a plain read each remain one forwarded call, however often they are repeated.
pub(super) fn lone_watch(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "copies/lone-watch";
    let mut cluster = start(rng)?;
    let other = watch(&mut cluster, read("other"))?;
    cluster.send(CLIENT, other);

    for size in 2..300 {
        cluster.sent.clear();
        let query = watch(&mut cluster, read(KEY))?;
        let id = cluster.send(CLIENT, query);
        cluster.must(CLIENT, read(KEY))?;
        cluster.must(SERVER, put(KEY, size))?;

        same!(RULE, cluster.reply(id, "a lone watch")?, cluster.ask(SERVER, read(KEY))?, "the reply to a lone watch");
        same!(RULE, (cluster.forwards().count(), copy_reads(&cluster)), (2, 0), "all calls, and those for a copy");
    }
    Ok(())
}

/// Checks that a watch does not get a value that was already overwritten when the watch arrived.
pub(super) fn freshness(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "copies/freshness";
    let mut cluster = start(rng)?;
    let query = watch(&mut cluster, read(KEY))?;
    send_many(&mut cluster, 2, &query);

    cluster.intercepts = Some(|sent| sent.envelope.body.is_reply());
    cluster.must(SERVER, put(KEY, 2))?;
    cluster.must(SERVER, put(KEY, 3))?;
    let late = cluster.send(CLIENT, query);

    cluster.intercepts = None;
    let delayed = cluster.intercepted.remove(0);
    cluster.deliver(&delayed);
    same!(RULE, cluster.reply(late, "a late watch")?, cluster.ask(SERVER, read(KEY))?, "the reply after two writes");
    Ok(())
}

/// Sends the same watches to the client agent and to the server, and compares their outcomes after random steps.
pub(super) fn same_answers(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "copies/key-answers";
    const WAIT: Duration = Duration::from_secs(1);
    let mut cluster = start(rng)?;
    let mut open = Vec::new();

    for _ in 0..80 {
        match rng.below(10) {
            0 => drop(cluster.must(SERVER, put(KEY, rng.below(40_000) as usize))?),
            1 => drop(cluster.must(SERVER, put("other", rng.below(100) as usize))?),
            2 => drop(cluster.must(SERVER, kv::Request::Delete { key: bytes(KEY), cas: None })?),
            3 => cluster.run(WAIT * 2),
            4 => same!(RULE, cluster.ask(CLIENT, read(KEY))?, cluster.ask(SERVER, read(KEY))?, "a plain read"),
            _ => {
                // The client may be behind the key or ahead of it.
                let index = index_of(cluster.must(SERVER, read(KEY))?).0 - 1 + rng.below(4);
                let query = Call::new(blocking(read(KEY), Index(index), Some(WAIT)));
                open.push((cluster.send(CLIENT, query.clone()), cluster.send(SERVER, query)));
            }
        }

        for (shared, direct) in std::mem::take(&mut open) {
            let expected = cluster.take_reply(direct);
            same!(RULE, cluster.take_reply(shared), expected, "the reply to a watch on the client agent");
            open.extend(expected.is_none().then_some((shared, direct)));
        }
    }
    Ok(())
}

fn set_rules(cluster: &mut Cluster, rules: &str) -> CheckOutcome {
    let [id, kind, rules] = ["app", "client", rules].map(str::to_owned);
    cluster.must(SERVER, acl::Request::Set(NewToken { id, kind, rules, ..NewToken::default() })).map(drop)
}

/// Checks that changes to a token affect its shared watches like a watch on the server, and affect no other token.
pub(super) fn permissions(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "copies/key-permissions";
    const ALLOWS: &str = r#"key "config" { policy = "read" }"#;
    const ALLOWS_MORE: &str = r#"key "c" { policy = "read" }"#;
    const DENIES: &str = r#"key "other" { policy = "read" }"#;

    for refuses_openly in [false, true] {
        let mut cluster = Cluster::start(rng, Shape::of(1, 1), |config| {
            config.acl.datacenter = Some("dc1".to_owned());
            config.acl.master_token = Some("root".to_owned());
            config.acl.by_default = DefaultPolicy::Deny;
            config.acl.refuses_openly = refuses_openly;
        })?;
        cluster.must(SERVER, put(KEY, 1))?;
        set_rules(&mut cluster, ALLOWS)?;
        let query = Call { token: Some("app".to_owned()), ..watch(&mut cluster, read(KEY))? };
        let bystanders = send_many(&mut cluster, 2, &Call { token: Some("root".to_owned()), ..query.clone() });

        for rules in [ALLOWS_MORE, DENIES, ALLOWS] {
            let direct = cluster.send(SERVER, query.clone());
            let shared = send_many(&mut cluster, 3, &query);
            set_rules(&mut cluster, rules)?;

            let expected = cluster.take_reply(direct);
            for id in shared {
                same!(RULE, cluster.take_reply(id), expected, "the reply after the rules have become {rules}");
            }
        }
        for id in bystanders {
            same!(RULE, cluster.take_reply(id), None, "the reply to a watch with another token");
        }
    }
    Ok(())
}

/// Checks that watches of a remote datacenter are shared.
pub(super) fn remote_watches(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "copies/shared-key";
    const REMOTE: usize = 2;

    let mut cluster = Cluster::start(rng, Shape::of(1, 1).with_remote(), |_| {})?;
    cluster.must(REMOTE, put(KEY, 1))?;
    let index = index_of(cluster.must(REMOTE, read(KEY))?);
    let query = Call { datacenter: Some("dc2".to_owned()), ..Call::new(blocking(read(KEY), index, None)) };
    let ids = send_many(&mut cluster, 3, &query);
    same!(RULE, cluster.agents[REMOTE].open_calls().0, 1, "the calls on the remote server");

    cluster.must(REMOTE, put(KEY, 2))?;
    for id in ids {
        same!(RULE, cluster.reply(id, "a remote watch")?, cluster.ask(REMOTE, read(KEY))?, "a remote value");
    }
    Ok(())
}

/// Checks that copies of keys stay within their own budget, in which only unused copies of keys yield.
pub(super) fn budget(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "copies/key-budget";
    const SIZE: usize = 500 << 10;
    const FITTING: usize = (32 << 20) / SIZE;
    let mut cluster = start(rng)?;
    let watch_twice = |cluster: &mut Cluster, number: usize| -> Result<Vec<CallId>, String> {
        let key = format!("large/{number}");
        cluster.must(SERVER, put(&key, SIZE))?;
        let query = watch(cluster, read(&key))?;
        cluster.sent.clear();
        Ok(send_many(cluster, 2, &query))
    };

    // Repeated reads create the kind of copy that is evicted first.
    let listing = list(KEY, ReadOptions::default());
    for _ in 0..300 {
        cluster.must(CLIENT, listing.clone())?;
    }

    let first = watch_twice(&mut cluster, 0)?;
    for number in 1..=FITTING {
        watch_twice(&mut cluster, number)?;
    }
    same!(RULE, blocked_on_server(&cluster), FITTING + 2, "the server's calls once one key does not fit");

    cluster.feed_batch(CLIENT, first.into_iter().map(|id| Input::Hangup { id }));
    watch_twice(&mut cluster, FITTING + 1)?;
    same!(RULE, blocked_on_server(&cluster), FITTING + 2, "the server's calls once a key has replaced an unused one");

    cluster.sent.clear();
    cluster.must(CLIENT, listing)?;
    same!(RULE, (copy_reads(&cluster), transferred_values(&cluster)), (1, 0), "the reads and values for the prefix");
    Ok(())
}
