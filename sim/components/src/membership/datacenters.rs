//! Checks how a server binds datacenter names to IDs, and how it orders datacenters. Also checks what happens when the
//! server loses a name or ID conflict in the WAN pool.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::{Response, agent, catalog};
use lictor_core::config::{Config, DATACENTER_ID_TAG, IN_MEMORY_TAG, OTHER_DATACENTER_TAG};
use lictor_core::coordinate::distance;
use lictor_core::gossip::Status;
use lictor_core::gossip::message::Message;
use lictor_core::id::PeerId;
use lictor_core::io::PoolEvent;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use uuid::Uuid;

use crate::harness::cluster::{Cluster, millis};
use crate::harness::peers::{self, US, address, peer, secs};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "wan/datacenter-names";
/// The LAN gossip tag that says which datacenter ID owns the name `dc2`. A server sets this tag only if several
/// datacenters claim that name.
const SHARED_TAG: &str = "dc_id:dc2";
/// The servers that have no disk.
const IN_MEMORY: [usize; 2] = [12, 13];

/// A server that claims the name `dc2`.
#[derive(Clone, Copy, Debug)]
struct Claimant {
    id: Option<Uuid>,
    status: Status,
    /// The number of seconds for which the server has been alive.
    age: u64,
}

/// A model of how the agent binds the name `dc2` to a datacenter ID.
#[derive(Debug, Default)]
struct Name {
    pool: BTreeMap<usize, Claimant>,
    /// The ID of the datacenter that currently owns the name, and that datacenter's known servers. Each server maps to
    /// `true` if it has left.
    binding: Option<(Uuid, BTreeMap<usize, bool>)>,
    /// The ID of the datacenter that owns the contested name, as advertised by another server in the LAN pool.
    shared: Option<Uuid>,
    /// The remaining seconds of the grace period for missing servers.
    grace: u64,
    reported: BTreeSet<usize>,
    undecided: Option<String>,
}

impl Name {
    fn accepts(&self, server: usize) -> bool {
        let Some((bound, known)) = &self.binding else { return true };
        self.pool[&server].id.map_or(known.contains_key(&server), |id| id == *bound)
    }

    fn live(&self) -> impl Iterator<Item = (usize, Claimant)> {
        self.pool.iter().map(|(server, it)| (*server, *it)).filter(|(_, it)| it.status == Status::Alive)
    }

    /// Updates the binding. Returns whether it rests only on a neighbor's tag, because none of its servers can return.
    fn rebind(&mut self) -> bool {
        let accepted = self.pool.iter().filter(|(server, _)| self.accepts(**server));
        let accepted: Vec<_> = accepted.map(|(server, it)| (*server, it.status == Status::Left)).collect();
        if let Some((bound, mut known)) = self.binding.take() {
            self.grace = if accepted.is_empty() { self.grace } else { 0 };
            known.extend(accepted);
            let may_return = |(server, has_left): (&usize, &bool)| match self.live().find(|(it, _)| it == server) {
                _ if *has_left => false,
                _ if !IN_MEMORY.contains(server) => true,
                Some((_, it)) => it.id.is_none_or(|id| id == bound),
                None => self.grace > 0,
            };
            self.binding = known.iter().any(may_return).then_some((bound, known));
        }
        let ids: BTreeSet<Option<Uuid>> = self.live().map(|(_, it)| it.id).collect();
        let agreed = ids.first().copied().flatten().filter(|_| ids.len() == 1);
        if let (None, Some(id)) = (&self.binding, self.shared.or(agreed)) {
            let known = self.pool.iter().filter(|(_, it)| it.id.map_or(self.shared.is_none(), |shown| shown == id));
            let known: BTreeMap<_, _> = known.map(|(server, it)| (*server, it.status == Status::Left)).collect();
            let is_gone = |server: &usize| match self.pool[server].status {
                Status::Left => true,
                Status::Alive => false,
                _ => IN_MEMORY.contains(server),
            };
            let is_copied = known.keys().all(is_gone);
            self.binding = (!known.is_empty()).then_some((id, known));
            return is_copied;
        }
        false
    }

    /// Updates the model's binding of the datacenter name to an ID. Returns the notices that the agent must emit. If
    /// another server contests the name, also returns the bound ID, which the agent must share unless it is copied.
    fn update(&mut self) -> (Vec<PoolEvent>, Option<Uuid>) {
        let is_copied = self.rebind();
        let (mut notices, mut contested, datacenter) = (Vec::new(), None, "dc2".to_owned());
        let is_certain = |it: &Claimant| it.id.is_some() || it.age >= 60;
        self.reported = self.reported.iter().copied().filter(|server| !self.accepts(*server)).collect();
        let outsiders: Vec<_> = self.live().filter(|(server, it)| !self.accepts(*server) && is_certain(it)).collect();
        for (server, _) in outsiders {
            contested = self.binding.as_ref().map(|(bound, _)| *bound);
            if let Some(expected) = contested.filter(|_| self.reported.insert(server)) {
                let (name, address) = (format!("n{server}.dc2"), address(server, true));
                notices.push(PoolEvent::NameTaken { name, address, datacenter: datacenter.clone(), expected });
            }
        }
        let ids: BTreeSet<_> = self.live().filter(|(_, it)| is_certain(it)).map(|(_, it)| it.id).collect();
        let shown = |(server, it): (usize, Claimant)| {
            format!("n{server}.dc2 ({})", it.id.map_or_else(|| "none".to_owned(), |id| id.to_string()))
        };
        let undecided =
            (self.binding.is_none() && ids.len() > 1).then(|| self.live().map(shown).collect::<Vec<_>>().join(", "));
        if let Some(servers) = undecided.clone().filter(|_| undecided != self.undecided) {
            notices.push(PoolEvent::NameUndecided { datacenter, servers });
        }
        self.undecided = undecided;
        (notices, contested.filter(|_| !is_copied))
    }
}

/// Restarts the agent. Sometimes corrupts its state files first. Sometimes also adds LAN servers that tell the agent
/// which datacenter ID a name is bound to.
fn restart(rng: &mut Rng, cluster: &mut Cluster, config: &Config, model: &mut Name) -> CheckOutcome {
    let corrupt: Vec<&str> =
        ["agent/datacenters", "agent/wan", "agent/datacenter"].into_iter().filter(|_| rng.one_in(4)).collect();
    cluster.files.extend(corrupt.iter().map(|file| ((*file).to_owned(), b"garbage".to_vec())));
    cluster.files.remove("agent/members");
    cluster.start_agent(config, rng);
    cluster.files.retain(|_, content| content != b"garbage");
    let file = |event| if let PoolEvent::Unreadable { file, .. } = event { Some(file) } else { None };
    let notices = cluster.notices.clone();
    let mut unreadable: Vec<String> = cluster.take_pool_events(true).into_iter().filter_map(file).collect();
    cluster.notices = notices;
    unreadable.extend(cluster.take_pool_events(false).into_iter().filter_map(file));
    same!(RULE, unreadable.iter().map(String::as_str).collect::<Vec<_>>(), corrupt, "the unreadable files");
    let binding = model.binding.take().filter(|_| !corrupt.contains(&"agent/datacenters"));
    let mut told: Vec<Uuid> =
        (0..2).filter_map(|_| *rng.pick(&[None, None, None, Some(1), Some(2)])).map(Uuid::from_u128).collect();
    for (number, id) in (20..).zip(&told) {
        let mut identity = peers::server(number).identity();
        identity.tags.insert(SHARED_TAG.to_owned(), id.to_string());
        cluster.gossip(number, false, &[peers::alive(identity, 1)]);
    }
    told.dedup();
    // A change in the LAN pool moves the periodic check of the bindings to 100 ms after the change.
    cluster.run(millis(if told.is_empty() { 0 } else { 100 }));
    let grace = if binding.is_some() { 60 } else { 0 };
    *model = Name { binding, shared: told.first().copied().filter(|_| told.len() == 1), grace, ..Name::default() };
    Ok(())
}

/// Tests servers that claim the same datacenter name but have different datacenter IDs.
pub(super) fn names(rng: &mut Rng) -> CheckOutcome {
    let own = Uuid::from_u128(9);
    let config = Config { datacenter_id: Some(own), ..peers::wan_server(US, "dc1") };
    let (mut cluster, mut model) = (Cluster::single(&config, rng), Name::default());
    restart(rng, &mut cluster, &config, &mut model)?;
    let first = *rng.pick(&[10, 11, 12]);
    for incarnation in 1..20 {
        let (server, step) = (rng.between(first, 13) as usize, rng.below(12));
        let name = format!("n{server}.dc2");
        match (step, model.pool.get_mut(&server)) {
            (0, _) => restart(rng, &mut cluster, &config, &mut model)?,
            (1..4, _) => {
                cluster.run(secs(30));
                model.pool.values_mut().for_each(|it| it.age += 30);
                model.grace = model.grace.saturating_sub(30);
            }
            (4..8, Some(it)) if it.status == Status::Alive => {
                let (status, claim): (_, fn(&str, u64) -> Message) =
                    if step < 6 { (Status::Failed, peers::dead) } else { (Status::Left, peers::left) };
                it.status = status;
                cluster.gossip(server, true, &[claim(&name, incarnation)]);
            }
            (_, known) => {
                let id = rng.pick(&[None, Some(1), Some(2)]).map(Uuid::from_u128);
                let age = known.filter(|it| it.status == Status::Alive).map_or(0, |it| it.age);
                model.pool.insert(server, Claimant { id, status: Status::Alive, age });
                let mut identity = peers::wan_identity(server, "dc2");
                identity.tags.extend(id.map(|id| (DATACENTER_ID_TAG.to_owned(), id.to_string())));
                identity.tags.extend(IN_MEMORY.contains(&server).then(|| (IN_MEMORY_TAG.to_owned(), "1".to_owned())));
                cluster.gossip(server, true, &[peers::alive(identity, incarnation)]);
            }
        }
        let (notices, contested) = model.update();
        let routes: BTreeSet<PeerId> =
            model.live().filter(|(it, _)| model.accepts(*it)).map(|(it, _)| peer(it)).collect();
        let bound: Vec<Uuid> = model.binding.iter().map(|(id, _)| *id).collect();
        let events = cluster.take_pool_events(true);
        let us = cluster.us();
        let actual =
            (events, us.servers_of("dc2").into_iter().collect(), us.datacenter_ids().map(|(_, id)| id).collect());
        same!(RULE, actual, (notices, routes, bound), "the notices, routes and bindings for {model:?}");
        let tag = |tag: &str| us.gossip().member("n5")?.tags.get(tag)?.parse::<Uuid>().ok();
        same!(RULE, [DATACENTER_ID_TAG, SHARED_TAG].map(tag), [Some(own), contested], "the shared IDs");
    }
    cluster.run(secs(0));
    let Some(Ok(Response::Members(members))) = cluster.try_call(US, agent::Request::Members { wan: true }) else {
        return Err(violation!(RULE, "the agent did not list the WAN members"));
    };
    let marked = members.into_iter().filter(|it| it.tags.contains_key(OTHER_DATACENTER_TAG)).map(|it| it.name);
    let expected: Vec<String> = model.reported.iter().map(|server| format!("n{server}.dc2")).collect();
    same!(RULE, marked.collect::<Vec<_>>(), expected, "the members that are marked as outsiders");
    Ok(())
}

/// Checks that a server orders datacenters by the median distance to their servers. Also checks that the server forgets
/// all other datacenters after losing a name or ID conflict in the WAN pool.
pub(super) fn order(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "wan/datacenter-order";
    let mut config = peers::wan_server(US, "dc3");
    config.wan.iter_mut().for_each(|wan| wan.options.probe_interval = secs(1));
    let mut cluster = Cluster::single(&config, rng);
    let servers: BTreeMap<usize, &str> =
        (0..8).map(|_| (rng.between(10, 200) as usize, *rng.pick(&["dc1", "dc2", "dc4"]))).collect();
    let known: Vec<_> =
        servers.iter().map(|(number, name)| peers::alive(peers::wan_identity(*number, name), 1)).collect();
    cluster.gossip(10, true, &known);
    cluster.run(secs(*rng.pick(&[4, 10, 10])));
    let wan = cluster.us().wan().expect("the server should be in the WAN pool");
    let mut distances: BTreeMap<&str, Vec<Duration>> = BTreeMap::new();
    for (number, name) in &servers {
        let place = wan.coordinate_of(&format!("n{number}.{name}"));
        distances.entry(name).or_default().push(place.map_or(Duration::MAX, |place| distance(wan.coordinate(), place)));
    }
    let mut names: Vec<String> = distances.keys().map(|name| (*name).to_owned()).collect();
    distances.values_mut().for_each(|all| all.sort_unstable());
    names.sort_by_key(|name| distances[name.as_str()][distances[name.as_str()].len() / 2]);
    names.insert(0, "dc3".to_owned());
    same!(
        RULE,
        cluster.try_call(US, catalog::Request::Datacenters),
        Some(Ok(Response::Datacenters(names))),
        "the datacenters"
    );

    let (mut rival, holder, has_our_name) = (peers::wan_identity(US, "dc3"), address(250, true), rng.one_in(2));
    rival.address = holder;
    let expected = if has_our_name {
        rival.tags = peers::wan_identity(250, "dc3").tags;
        PoolEvent::NameLost { name: rival.name.clone(), holder }
    } else {
        "copy.dc3".clone_into(&mut rival.name);
        PoolEvent::IdLost { holder: rival.name.clone(), at: holder }
    };
    cluster.gossip(10, true, &[peers::alive(rival, 1)]);
    for (to, message) in std::mem::take(&mut cluster.packets) {
        if let Message::WhoIs { seq, .. } = message {
            cluster.gossip(peers::host_at(to), true, &[Message::Known { seq, address: Some(holder) }]);
        }
    }
    cluster.run(secs(2));
    same!(RULE, cluster.take_pool_events(true).pop(), Some(expected), "the notice of a lost conflict");
    let routes: usize = distances.keys().map(|name| cluster.us().servers_of(name).len()).sum();
    let alone = Some(Ok(Response::Datacenters(vec!["dc3".to_owned()])));
    same!(
        RULE,
        (cluster.try_call(US, catalog::Request::Datacenters), routes),
        (alone, 0),
        "the datacenters after a lost conflict"
    );
    Ok(())
}
