//! Checks how servers agree on the ID of their datacenter.

use lictor_core::config::{Config, DATACENTER_ID_TAG, PROPOSED_DATACENTER_ID_TAG};
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::state_file;
use lictor_core::store::Command;
use uuid::Uuid;

use crate::harness::cluster::{Cluster, millis};
use crate::harness::peers::{self, US, address, peer, secs};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "wan/datacenter-id";

/// A datacenter ID, and whether the datacenter's servers have agreed on it.
type Id = (Uuid, bool);

fn draw(rng: &mut Rng) -> Option<Id> {
    (!rng.one_in(3)).then(|| (Uuid::from_u128(rng.between(1, 3).into()), rng.one_in(4)))
}

/// Starts the agent with `stored` in its data directory.
fn start(config: &Config, stored: Option<Id>, rng: &mut Rng) -> Cluster {
    start_from_log(config, stored, Vec::new(), rng)
}

fn start_from_log(config: &Config, stored: Option<Id>, old_log: Vec<Command>, rng: &mut Rng) -> Cluster {
    let mut cluster = Cluster::single(config, rng);
    cluster.old_log = old_log;
    cluster.files = stored.iter().map(|id| ("agent/datacenter".to_owned(), state_file::seal(id))).collect();
    cluster.start_agent(config, rng);
    cluster
}

/// Returns the datacenter ID that the agent advertises in the LAN pool. Also checks that the agent advertises the ID in
/// the WAN pool only after the servers have agreed on it.
fn advertised(cluster: &Cluster) -> Result<Option<Id>, String> {
    let tag = |tag: &str| cluster.us().gossip().member("n5")?.tags.get(tag)?.parse::<Uuid>().ok();
    let in_wan = || cluster.us().wan()?.member("n5.dc1")?.tags.get(DATACENTER_ID_TAG)?.parse::<Uuid>().ok();
    same!(RULE, in_wan(), tag(DATACENTER_ID_TAG), "the ID in the WAN pool");
    Ok(tag(DATACENTER_ID_TAG).map(|id| (id, true)).or_else(|| Some((tag(PROPOSED_DATACENTER_ID_TAG)?, false))))
}

/// Checks that the founder of a cluster has a final ID from the start. It keeps a stored ID only if that ID was final.
pub(super) fn founder(rng: &mut Rng) -> CheckOutcome {
    let config = Config { bootstrap: Some(peers::voters(&[US])), ..peers::wan_server(US, "dc1") };
    let id = rng.uuid();
    for stored in [None, Some((id, false)), Some((id, true))] {
        let cluster = start(&config, stored, rng);
        let actual = advertised(&cluster)?.map(|(shown, is_agreed)| (shown == id, is_agreed));
        let keeps_id = stored.is_some_and(|(_, is_agreed)| is_agreed);
        same!(RULE, actual, Some((keeps_id, true)), "whether a founder keeps {stored:?}, and has a final ID");
    }
    Ok(())
}

/// Checks which datacenter ID a leader adopts when two other servers advertise random IDs.
pub(super) fn leader(rng: &mut Rng) -> CheckOutcome {
    let mut members = peers::voters(&[US, 10, 11]);
    members.servers.iter_mut().for_each(|(id, server)| server.voter = *id == peer(US));
    // The log is that of an old release, because a founder would need no agreement.
    let config = Config { bootstrap: Some(members), ..peers::wan_server(US, "dc1") };
    let mut own = draw(rng);
    let mut cluster = start_from_log(&config, own, vec![Command::Upgrade { to: Protocol::V10 }], rng);
    let mut shown = [None, None];
    for incarnation in 1..=6 {
        let other = incarnation as usize % 2;
        // In the last steps, the other servers adopt the leader's ID.
        shown[other] = if incarnation > 4 { own.map(|(id, _)| (id, false)) } else { draw(rng) };
        let mut identity = peers::server(10 + other).identity();
        if let Some((id, is_agreed)) = shown[other] {
            let tag = if is_agreed { DATACENTER_ID_TAG } else { PROPOSED_DATACENTER_ID_TAG };
            identity.tags.insert(tag.to_owned(), id.to_string());
        }
        cluster.is_full = rng.one_in(5);
        cluster.gossip(10, false, &[peers::alive(identity, incarnation)]);
        if std::mem::take(&mut cluster.is_full) {
            cluster.run(millis(4_999));
            same!(RULE, advertised(&cluster)?, own, "the ID after a failed write");
            cluster.run(millis(1));
        }
        let actual = advertised(&cluster)?;
        // The first agreed ID wins. Without an agreed ID, the smallest ID wins.
        let all = || own.into_iter().chain(shown.into_iter().flatten());
        own = all().find(|(_, is_agreed)| *is_agreed).or_else(|| all().min());
        if own.is_none() && incarnation > 1 {
            require!(actual.is_some(), RULE, "a leader that sees all servers did not generate an ID");
            own = actual.map(|(id, _)| (id, false));
        }
        own = own.map(|(id, is_agreed)| (id, is_agreed || shown.iter().all(|it| it.is_some_and(|it| it.0 == id))));
        same!(RULE, actual, own, "the leader's ID while the others show {shown:?}");
    }
    Ok(())
}

/// Joins a server to a cluster that has already agreed on a datacenter ID. The server must replace its stored ID with
/// the leader's ID. If the stored ID is another final one, the server belongs to another cluster and stays outside.
pub(super) fn follower(rng: &mut Rng) -> CheckOutcome {
    let mut config = peers::wan_server(US, "dc1");
    let id = Uuid::from_u128(2);
    let stored = draw(rng);
    let mut cluster = start(&config, stored, rng);
    same!(RULE, advertised(&cluster)?, stored, "the ID after a restart");

    let bootstrap = Some(peers::voters(&[10]));
    cluster.start_agent(&Config { bootstrap, datacenter_id: Some(id), ..peers::server(10) }, rng);
    config.gossip.retry_join = vec![address(10, false).to_string()];
    cluster.start_agent(&config, rng);
    cluster.run(secs(1));

    let is_foreign = stored.is_some_and(|(own, is_agreed)| is_agreed && own != id);
    let expected = if is_foreign { stored } else { Some((id, true)) };
    same!(RULE, advertised(&cluster)?, expected, "the ID of a follower that had {stored:?}");
    same!(RULE, cluster.us().raft().is_blank(), is_foreign, "whether a server that had {stored:?} stays outside");
    Ok(())
}
