//! Checks how servers agree on the ID of their datacenter.

use lictor_core::config::{Config, DATACENTER_ID_TAG, PROPOSED_DATACENTER_ID_TAG};
use lictor_core::rng::Rng;
use lictor_core::state_file;
use uuid::Uuid;

use super::site::{self, Site, US, address, peer, secs};
use super::{CheckOutcome, RngExt as _, holds, ms, same};

const RULE: &str = "wan/datacenter-id";

/// A datacenter ID, and whether the datacenter's servers have agreed on it.
type Id = (Uuid, bool);

fn draw(rng: &mut Rng) -> Option<Id> {
    (!rng.one_in(3)).then(|| (Uuid::from_u128(rng.between(1, 3).into()), rng.one_in(4)))
}

/// Starts the agent with `stored` in its data directory.
fn start(config: &Config, stored: Option<Id>, rng: &mut Rng) -> Site {
    let mut site = Site::new(config, rng);
    site.files = stored.iter().map(|id| ("agent/datacenter".to_owned(), state_file::seal(id))).collect();
    site.start(config, rng);
    site
}

/// Returns the datacenter ID that the agent advertises in the LAN pool. Also checks that the agent advertises the ID in
/// the WAN pool only after the servers have agreed on it.
fn advertised(site: &Site) -> Result<Option<Id>, String> {
    let tag = |tag: &str| site.us().gossip().member("n5")?.tags.get(tag)?.parse::<Uuid>().ok();
    let in_wan = || site.us().wan()?.member("n5.dc1")?.tags.get(DATACENTER_ID_TAG)?.parse::<Uuid>().ok();
    same(RULE, "the ID in the WAN pool", &in_wan(), &tag(DATACENTER_ID_TAG))?;
    Ok(tag(DATACENTER_ID_TAG).map(|id| (id, true)).or_else(|| Some((tag(PROPOSED_DATACENTER_ID_TAG)?, false))))
}

/// Checks which datacenter ID a leader adopts when two other servers advertise random IDs.
pub(super) fn leader(rng: &mut Rng) -> CheckOutcome {
    let mut members = site::voters(&[US, 10, 11]);
    members.servers.iter_mut().for_each(|(id, server)| server.voter = *id == peer(US));
    let config = Config { bootstrap: Some(members), ..site::wan_server(US, "dc1") };
    let mut own = draw(rng);
    let (mut site, mut shown) = (start(&config, own, rng), [None, None]);
    for incarnation in 1..=6 {
        let other = incarnation as usize % 2;
        // In the last steps, the other servers adopt the leader's ID.
        shown[other] = if incarnation > 4 { own.map(|(id, _)| (id, false)) } else { draw(rng) };
        let mut identity = site::server(10 + other).identity();
        if let Some((id, is_agreed)) = shown[other] {
            let tag = if is_agreed { DATACENTER_ID_TAG } else { PROPOSED_DATACENTER_ID_TAG };
            identity.tags.insert(tag.to_owned(), id.to_string());
        }
        site.is_full = rng.one_in(5);
        site.gossip(10, false, &[site::alive(identity, incarnation)]);
        if std::mem::take(&mut site.is_full) {
            site.wait(ms(4_999));
            same(RULE, "the ID after a failed write", &advertised(&site)?, &own)?;
            site.wait(ms(1));
        }
        let actual = advertised(&site)?;
        // The first agreed ID wins. Without an agreed ID, the smallest ID wins.
        let all = || own.into_iter().chain(shown.into_iter().flatten());
        own = all().find(|(_, is_agreed)| *is_agreed).or_else(|| all().min());
        if own.is_none() && incarnation > 1 {
            holds(RULE, actual.is_some(), "a leader that sees all servers did not generate an ID")?;
            own = actual.map(|(id, _)| (id, false));
        }
        own = own.map(|(id, is_agreed)| (id, is_agreed || shown.iter().all(|it| it.is_some_and(|it| it.0 == id))));
        same(RULE, format_args!("the leader's ID while the others show {shown:?}"), &actual, &own)?;
    }
    Ok(())
}

/// Joins a server to a cluster that has already agreed on a datacenter ID. The server must replace its stored ID with
/// the leader's ID.
pub(super) fn follower(rng: &mut Rng) -> CheckOutcome {
    let (mut config, id) = (site::wan_server(US, "dc1"), Uuid::from_u128(2));
    let stored = draw(rng);
    let mut site = start(&config, stored, rng);
    same(RULE, "the ID after a restart", &advertised(&site)?, &stored)?;
    site.start(&Config { bootstrap: Some(site::voters(&[10])), datacenter_id: Some(id), ..site::server(10) }, rng);
    config.gossip.retry_join = vec![address(10, false).to_string()];
    site.start(&config, rng);
    site.wait(secs(1));
    same(RULE, format_args!("the ID of a follower that had {stored:?}"), &advertised(&site)?, &Some((id, true)))
}
