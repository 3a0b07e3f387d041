//! Checks how an agent finds its pool again after a restart, and how a client agent looks for the leader.

use std::collections::BTreeSet;

use lictor_core::api::{ReadOptions, agent, operator};
use lictor_core::io::PoolEvent;
use lictor_core::rng::Rng;
use lictor_core::rpc::Body;

use super::site::{self, Site, US, number_at, secs};
use super::{CheckOutcome, RngExt as _, holds, ms, same};

const RULE: &str = "join/former-members";
const MEMBERS_FILE: &str = "agent/members";

/// Makes one round of the agent's rejoin attempts fail. Checks that the agent tries each member in `former` exactly
/// once, with up to three attempts at a time.
fn refuse_round(site: &mut Site, former: &BTreeSet<usize>) -> CheckOutcome {
    let mut untried = former.clone();
    loop {
        let joins = site.take_joins();
        same(RULE, "the number of concurrent joins", &joins.len(), &untried.len().min(3))?;
        if joins.is_empty() {
            return Ok(());
        }
        for (to, seq) in joins {
            holds(RULE, untried.remove(&number_at(to)), format_args!("the agent contacted {to} without a reason"))?;
            site.end_join(false, (to, seq), false);
        }
    }
}

/// Checks how an agent rejoins its gossip pool after a restart. Before the restart, its member list contains live,
/// failed and departed members.
pub(super) fn rejoin(rng: &mut Rng) -> CheckOutcome {
    let mut config = site::client(US);
    let (interval, has_left) = (secs(4), rng.one_in(4));
    (config.gossip.retry_interval, config.gossip.rejoin_after_leave) = (interval, rng.one_in(2));
    let options = &mut config.gossip.options;
    (options.reconnect_interval, options.reconnect_timeout) = (secs(7), secs(*rng.pick(&[12, 14, 15])));
    let mut site = Site::new(&config, rng);
    let mut former: BTreeSet<usize> = (10..=rng.between(10, 16) as usize).collect();
    let known = former.iter().chain(&[30, 31]).map(|number| site::alive(site::client(*number).identity(), 1));
    site.gossip(10, false, &known.chain([site::dead("n30", 1), site::left("n31", 1)]).collect::<Vec<_>>());
    // The list is written after half a second. On a full disk, the write is retried after five seconds.
    site.is_full = rng.one_in(3);
    if site.is_full {
        site.wait(ms(500));
    }
    let delay = if std::mem::take(&mut site.is_full) { 5_000 } else { 500 };
    for (time, is_written) in [(delay - 1, false), (1, true)] {
        site.wait(ms(time));
        same(RULE, "whether the member list is on disk", &site.files.contains_key(MEMBERS_FILE), &is_written)?;
    }
    if has_left {
        site.call(US, agent::Request::Leave);
        site.wait(secs(10));
    }
    site.packets.clear();
    site.notices.clear();
    site.start(&config, rng);
    let rejoins = !has_left || config.gossip.rejoin_after_leave;
    former.retain(|_| rejoins);
    refuse_round(&mut site, &former)?;
    let failure = rejoins.then_some(PoolEvent::RejoinFailed { asked: former.len(), again_in: interval });
    same(RULE, "the notices after a failed round", &site.take_pool_events(false), &failure.into_iter().collect())?;
    if rng.one_in(2) {
        site.call(US, agent::Request::ForceLeave { node: "n11".to_owned(), prune: false });
        former.remove(&11);
    }
    let (mut may_report, timeout) = (true, config.gossip.options.reconnect_timeout.as_secs());
    for second in 1..=22 {
        site.wait(secs(1));
        let is_trying = rejoins && second < timeout;
        if second % 4 != 0 || !is_trying {
            refuse_round(&mut site, &(is_trying && second % 7 == 0).then_some(30).into_iter().collect())?;
        } else if rng.one_in(2) {
            refuse_round(&mut site, &former)?;
        } else {
            let joins = site.take_joins();
            same(RULE, "the number of concurrent joins", &joins.len(), &former.len().min(3))?;
            let expected = joins.keys().next().filter(|_| may_report).map(|to| PoolEvent::Rejoined { address: *to });
            joins.into_iter().for_each(|join| site.end_join(false, join, true));
            same(RULE, "the notices after a rejoin", &site.take_pool_events(false), &expected.into_iter().collect())?;
            may_report = false;
        }
    }
    same(RULE, "the remaining notices", &site.take_pool_events(false), &Vec::new())
}

/// Checks how a client agent looks for the leader. The agent must query at most eight servers at a time, and must
/// rotate through the servers.
pub(super) fn leader_queries(rng: &mut Rng) -> CheckOutcome {
    let mut site = Site::new(&site::client(US), rng);
    let servers: BTreeSet<usize> = (10..10 + *rng.pick(&[3, 8, 9, 16])).collect();
    let known: Vec<_> = servers.iter().map(|number| site::alive(site::server(*number).identity(), 1)).collect();
    site.gossip(10, false, &known);
    site.call(US, operator::Request::RaftConfiguration { read: ReadOptions::default() });
    let mut rounds: Vec<BTreeSet<usize>> = Vec::new();
    for _ in 0..300 {
        let queries = site.messages.drain(..).filter(|(_, body)| matches!(body, Body::LeaderQuery));
        rounds.extend(Some(queries.map(|(to, _)| to).collect::<BTreeSet<_>>()).filter(|round| !round.is_empty()));
        site.wait(ms(10));
    }
    let is_fair = |pair: &[BTreeSet<usize>]| pair[0].len() == servers.len().min(8) && &pair[0] | &pair[1] == servers;
    let problem = format_args!("the servers {servers:?} were asked for the leader in the rounds {rounds:?}");
    holds("router/leader-queries", rounds.len() > 1 && rounds.windows(2).all(is_fair), problem)
}
