//! Checks the duration of a graceful leave.

use lictor_core::api::{Error, agent};
use lictor_core::gossip::member::{Intent, IntentKind};
use lictor_core::gossip::message::Message;
use lictor_core::id::{Incarnation, LamportTime};
use lictor_core::io::Notice;
use lictor_core::rng::Rng;

use crate::harness::cluster::{Cluster, millis};
use crate::harness::peers::{self, US, secs};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "leave/duration";

/// Checks how long a server takes to leave the cluster. The test randomly varies whether the server has a WAN peer and
/// whether it has a raft peer.
pub(super) fn duration(rng: &mut Rng) -> CheckOutcome {
    let (has_wan_peer, has_raft_peer, wan_interval) = (rng.one_in(2), rng.one_in(2), millis(*rng.pick(&[100, 500])));
    let mut config = peers::wan_server(US, "dc1");
    config.bootstrap = Some(peers::voters(&[US]));
    config.wan.iter_mut().for_each(|wan| wan.options.gossip_interval = wan_interval);
    let mut cluster = Cluster::single(&config, rng);
    let other = if has_raft_peer { peers::server(10) } else { peers::client(10) };
    cluster.gossip(10, false, &[peers::alive(other.identity(), 1)]);
    if has_wan_peer {
        cluster.gossip(11, true, &[peers::alive(peers::wan_identity(11, "dc2"), 1)]);
    }
    cluster.run(secs(3));
    if has_raft_peer {
        // The last voter would stay for a live non-voter that never catches up.
        let intent = Intent { time: LamportTime(1), kind: IntentKind::Leave, incarnation: Incarnation(1) };
        cluster.gossip(10, false, &[Message::Intent { name: "n10".into(), intent }]);
        cluster.run(secs(3));
    }
    let began = cluster.now;
    same!(RULE, cluster.try_call(US, agent::Request::Leave), None, "the early reply to a leave");
    let join = agent::Request::Join { addresses: Vec::new(), wan: rng.one_in(2) };
    same!(RULE, cluster.try_call(US, join), Some(Err(Error::Leaving)), "the reply to a join during a leave");
    cluster.run(secs(10));
    // Two announcements are sent four times each. A server then waits five seconds to be removed from raft.
    let interval = millis(200).max(wan_interval * u32::from(has_wan_peer));
    let expected = began + interval * 7 + secs(5) * u32::from(has_raft_peer);
    let ends = cluster.notices.iter().filter(|(.., notice)| matches!(notice, Notice::Left)).map(|(at, ..)| *at);
    same!(RULE, ends.collect::<Vec<_>>(), vec![expected], "the end of a leave");
    Ok(())
}
