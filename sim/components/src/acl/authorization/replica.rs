//! Interleaves token lookups with replication in a secondary datacenter, and then cuts off the primary datacenter.
//!
//! Replication must invalidate exactly the cached tokens that it may have changed. During the outage, the server must
//! use the newer of a token's cached and replicated versions.

use lictor_core::api::{Error, Reply, acl};
use lictor_core::config::DownPolicy;
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::time::Instant;

use crate::acl::tokens::{lookups, permit, set};
use crate::harness::cluster::{Cluster, Shape, millis};
use crate::harness::{CheckOutcome, RngExt as _};

const PRIMARY: usize = 0;
const SECONDARY: usize = 1;

/// The lifetime of a cached token, which exceeds the total duration of the steps.
const TTL_MS: u64 = 10_000;

/// Whether a token may write, or `None` if the token does not exist.
type Permission = Option<bool>;

/// The state of both datacenters at the time of a lookup.
#[derive(Clone, Copy, Debug)]
struct Lookup {
    at: Instant,
    primary_index: Index,
    /// The create and modify indexes of the replicated token.
    copy: Option<(Index, Index)>,
    replicated_policies: usize,
}

#[derive(Debug, Default)]
struct Token {
    secret: &'static str,
    /// The token's versions, with their indexes in the primary datacenter.
    versions: Vec<(Index, Permission)>,
    last_lookup: Option<Lookup>,
}

fn permission(reply: Reply) -> Result<Permission, Error> {
    match reply {
        Ok(_) => Ok(Some(true)),
        Err(Error::Lacks { .. }) => Ok(Some(false)),
        Err(Error::UnknownToken) => Ok(None),
        Err(other) => Err(other),
    }
}

fn replicated_index(cluster: &Cluster) -> Index {
    cluster.agents[SECONDARY].store().replica_cursor().map_or(Index(0), |cursor| cursor.tokens)
}

impl Token {
    fn at(&self, index: Index) -> Permission {
        self.versions.iter().rfind(|version| version.0 <= index).and_then(|version| version.1)
    }

    /// Creates, updates or deletes the token. A deleted token stays deleted.
    fn change(&mut self, cluster: &mut Cluster, rng: &mut Rng) -> CheckOutcome {
        let next = match self.versions.last() {
            None => Some(true),
            Some((_, last)) => last.filter(|_| !rng.one_in(5)).map(|may_write| !may_write),
        };
        let destroy = acl::Request::Destroy { id: self.secret.to_owned() };
        cluster.must(PRIMARY, next.map_or(destroy, |may_write| set(self.secret, may_write)))?;
        self.versions.push((cluster.agents[PRIMARY].store().visible_index(), next));
        Ok(())
    }

    /// Uses the token in the secondary datacenter.
    fn authorize(&mut self, cluster: &mut Cluster) -> CheckOutcome {
        let replica = cluster.agents[SECONDARY].store();
        let now = Lookup {
            at: cluster.now,
            primary_index: cluster.agents[PRIMARY].store().visible_index(),
            copy: replica.token(self.secret).map(|token| (token.create_index, token.modify_index)),
            replicated_policies: replica.contents().policies.len(),
        };
        cluster.sent.clear();
        let found = permission(cluster.call(SECONDARY, permit(self.secret))?);
        let has_asked = !lookups(cluster, self.secret).is_empty();
        // A token that is absent at both times may have been replicated and deleted in between.
        if let Some(last) = self.last_lookup
            && self.at(last.primary_index).is_some()
            && last.copy.or(now.copy).is_some()
        {
            let is_updated = now.copy != last.copy && now.copy.is_none_or(|(created, modified)| created != modified);
            let is_outdated = now.at > last.at && (is_updated || now.replicated_policies != last.replicated_policies);
            same!("tokens/lookups", has_asked, is_outdated, "whether {self:?} is looked up at {now:?}");
        }
        if has_asked {
            self.last_lookup = Some(now);
        }
        same!("tokens/replica", found, Ok(self.at(self.cached_index())), "the permission of {self:?}");
        Ok(())
    }

    fn cached_index(&self) -> Index {
        self.last_lookup.map_or(Index(0), |lookup| lookup.primary_index)
    }
}

pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::start(rng, Shape::LONE.with_remote(), |config| {
        super::configure(config);
        config.acl.replication_token = Some("root".to_owned());
        (config.acl.ttl, config.acl.when_down) = (Some(millis(TTL_MS)), DownPolicy::ExtendCache);
    })?;
    cluster.wait_until("tokens are replicated", |cluster| replicated_index(cluster) > Index(0))?;
    let mut tokens = ["a", "b", "c", "d"].map(|secret| Token { secret, ..Token::default() });
    for _ in 0..rng.between(5, 50) {
        let token = &mut tokens[rng.below(4) as usize];
        match rng.below(12) {
            0 => drop(super::create_policy(&mut cluster, rng, "")?),
            1..4 => cluster.run(millis(*rng.pick(&[2, 150]))),
            4..7 => token.change(&mut cluster, rng)?,
            7 => token.change(&mut cluster, rng).and_then(|()| token.authorize(&mut cluster))?,
            _ => token.authorize(&mut cluster)?,
        }
    }
    // A page that has already arrived is still committed, and may be older than the latest lookups.
    cluster.silent = Some(PRIMARY);
    cluster.run(millis(TTL_MS + 1));
    let replicated = replicated_index(&cluster);
    let calls = tokens.each_ref().map(|token| cluster.send(SECONDARY, permit(token.secret)));
    cluster.run(millis(8_000));
    for (token, id) in tokens.iter().zip(calls) {
        let found = cluster.take(id).map(|(_, reply)| permission(reply));
        let expected = Some(Ok(token.at(replicated.max(token.cached_index()))));
        same!("tokens/replica", found, expected, "{token:?} in an outage, with a replica at index {replicated}");
    }
    Ok(())
}
