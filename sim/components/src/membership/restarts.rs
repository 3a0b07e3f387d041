//! Checks how an agent finds its pool again after a restart, and how a client agent looks for the leader.

use std::collections::BTreeSet;

use lictor_core::api::{ReadOptions, agent, operator};
use lictor_core::io::PoolEvent;
use lictor_core::rng::Rng;
use lictor_core::rpc::Body;

use crate::harness::cluster::{Cluster, millis};
use crate::harness::peers::{self, US, host_at, secs};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "join/former-members";
const MEMBERS_FILE: &str = "agent/members";

/// Makes one round of the agent's rejoin attempts fail. Checks that the agent tries each member in `former` exactly
/// once, with up to three attempts at a time.
fn refuse_round(cluster: &mut Cluster, former: &BTreeSet<usize>) -> CheckOutcome {
    let mut untried = former.clone();
    loop {
        let joins = cluster.take_joins();
        same!(RULE, joins.len(), untried.len().min(3), "the number of concurrent joins");
        if joins.is_empty() {
            return Ok(());
        }
        for (to, seq) in joins {
            require!(untried.remove(&host_at(to)), RULE, "the agent contacted {to} without a reason");
            cluster.end_join(false, (to, seq), false);
        }
    }
}

/// Checks how an agent rejoins its gossip pool after a restart. Before the restart, its member list contains live,
/// failed and departed members.
pub(super) fn rejoin(rng: &mut Rng) -> CheckOutcome {
    let mut config = peers::client(US);
    let (interval, has_left) = (secs(4), rng.one_in(4));
    (config.gossip.retry_interval, config.gossip.rejoin_after_leave) = (interval, rng.one_in(2));
    let options = &mut config.gossip.options;
    (options.reconnect_interval, options.reconnect_timeout) = (secs(7), secs(*rng.pick(&[12, 14, 15])));
    let mut cluster = Cluster::single(&config, rng);
    let mut former: BTreeSet<usize> = (10..=rng.between(10, 16) as usize).collect();
    let known = former.iter().chain(&[30, 31]).map(|number| peers::alive(peers::client(*number).identity(), 1));
    cluster.gossip(10, false, &known.chain([peers::dead("n30", 1), peers::left("n31", 1)]).collect::<Vec<_>>());
    // The list is written after half a second. On a full disk, the write is retried after five seconds.
    cluster.is_full = rng.one_in(3);
    if cluster.is_full {
        cluster.run(millis(500));
    }
    let delay = if std::mem::take(&mut cluster.is_full) { 5_000 } else { 500 };
    for (time, is_written) in [(delay - 1, false), (1, true)] {
        cluster.run(millis(time));
        same!(RULE, cluster.files.contains_key(MEMBERS_FILE), is_written, "whether the member list is on disk");
    }
    if has_left {
        cluster.try_call(US, agent::Request::Leave);
        cluster.run(secs(10));
    }
    cluster.packets.clear();
    cluster.notices.clear();
    cluster.start_agent(&config, rng);
    let rejoins = !has_left || config.gossip.rejoin_after_leave;
    former.retain(|_| rejoins);
    refuse_round(&mut cluster, &former)?;
    let failure = rejoins.then_some(PoolEvent::RejoinFailed { asked: former.len(), again_in: interval });
    same!(
        RULE,
        cluster.take_pool_events(false),
        failure.into_iter().collect::<Vec<_>>(),
        "the notices after a failed round"
    );
    if rng.one_in(2) {
        cluster.try_call(US, agent::Request::ForceLeave { node: "n11".to_owned(), prune: false });
        former.remove(&11);
    }
    let (mut may_report, timeout) = (true, config.gossip.options.reconnect_timeout.as_secs());
    for second in 1..=22 {
        cluster.run(secs(1));
        let is_trying = rejoins && second < timeout;
        if second % 4 != 0 || !is_trying {
            refuse_round(&mut cluster, &(is_trying && second % 7 == 0).then_some(30).into_iter().collect())?;
        } else if rng.one_in(2) {
            refuse_round(&mut cluster, &former)?;
        } else {
            let joins = cluster.take_joins();
            same!(RULE, joins.len(), former.len().min(3), "the number of concurrent joins");
            let expected = joins.keys().next().filter(|_| may_report).map(|to| PoolEvent::Rejoined { address: *to });
            joins.into_iter().for_each(|join| cluster.end_join(false, join, true));
            same!(
                RULE,
                cluster.take_pool_events(false),
                expected.into_iter().collect::<Vec<_>>(),
                "the notices after a rejoin"
            );
            may_report = false;
        }
    }
    same!(RULE, cluster.take_pool_events(false), Vec::new(), "the remaining notices");
    Ok(())
}

/// Checks how a client agent looks for the leader. The agent must query at most eight servers at a time, and must
/// rotate through the servers.
pub(super) fn leader_queries(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::single(&peers::client(US), rng);
    let servers: BTreeSet<usize> = (10..10 + *rng.pick(&[3, 8, 9, 16])).collect();
    let known: Vec<_> = servers.iter().map(|number| peers::alive(peers::server(*number).identity(), 1)).collect();
    cluster.gossip(10, false, &known);
    cluster.try_call(US, operator::Request::RaftConfiguration { read: ReadOptions::default() });
    let mut rounds: Vec<BTreeSet<usize>> = Vec::new();
    for _ in 0..300 {
        let queries = cluster.messages.drain(..).filter(|(_, body)| matches!(body, Body::LeaderQuery));
        rounds.extend(Some(queries.map(|(to, _)| to).collect::<BTreeSet<_>>()).filter(|round| !round.is_empty()));
        cluster.run(millis(10));
    }
    let is_fair = |pair: &[BTreeSet<usize>]| pair[0].len() == servers.len().min(8) && &pair[0] | &pair[1] == servers;
    let problem = format_args!("the servers {servers:?} were asked for the leader in the rounds {rounds:?}");
    require!(rounds.len() > 1 && rounds.windows(2).all(is_fair), "router/leader-queries", "{problem}");
    Ok(())
}
