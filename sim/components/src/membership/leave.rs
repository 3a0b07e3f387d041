//! Checks the duration of a graceful leave.

use lictor_core::api::{Error, agent};
use lictor_core::io::Notice;
use lictor_core::rng::Rng;

use super::site::{self, Site, US, secs};
use super::{CheckOutcome, RngExt as _, ms, same};

const RULE: &str = "leave/duration";

/// Checks how long a server takes to leave the cluster. The test randomly varies whether the server has a WAN peer and
/// whether it has a raft peer.
pub(super) fn duration(rng: &mut Rng) -> CheckOutcome {
    let (has_wan_peer, has_raft_peer, wan_interval) = (rng.one_in(2), rng.one_in(2), ms(*rng.pick(&[100, 500])));
    let mut config = site::wan_server(US, "dc1");
    config.bootstrap = Some(site::voters(&[US]));
    config.wan.iter_mut().for_each(|wan| wan.options.gossip_interval = wan_interval);
    let mut site = Site::new(&config, rng);
    let other = if has_raft_peer { site::server(10) } else { site::client(10) };
    site.gossip(10, false, &[site::alive(other.identity(), 1)]);
    if has_wan_peer {
        site.gossip(11, true, &[site::alive(site::wan_identity(11, "dc2"), 1)]);
    }
    site.wait(secs(3));
    let began = site.now;
    same(RULE, "the early reply to a leave", &site.call(US, agent::Request::Leave), &None)?;
    let join = agent::Request::Join { addresses: Vec::new(), wan: rng.one_in(2) };
    same(RULE, "the reply to a join during a leave", &site.call(US, join), &Some(Err(Error::Leaving)))?;
    site.wait(secs(10));
    // Two announcements are sent four times each. A server then waits five seconds to be removed from raft.
    let interval = ms(200).max(wan_interval * u32::from(has_wan_peer));
    let expected = began + interval * 7 + secs(5) * u32::from(has_raft_peer);
    let ends = site.notices.iter().filter(|(_, notice)| matches!(notice, Notice::Left)).map(|(at, _)| *at);
    same(RULE, "the end of a leave", &ends.collect(), &vec![expected])
}
