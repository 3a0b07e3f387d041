//! Tests how a secondary datacenter uses its replicated ACL tokens. In these tests, `dc2` is the primary datacenter.

use lictor_core::api::acl::{self, Change, Query, Records, TokenSpec};
use lictor_core::api::{Call, Error, ReadOptions, Response};
use lictor_core::config::{DefaultPolicy, DownPolicy};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::tokens::{ALLOWED, lookups, permit, set};
use crate::harness::cluster::{Cluster, Shape, millis};
use crate::harness::{CheckOutcome, RngExt as _};

const SERVER: usize = 0;
const CLIENT: usize = 1;
const PRIMARY: usize = 2;

/// Starts both datacenters, and waits until the tokens `a`, `b` and `c` are replicated.
fn start(rng: &mut Rng, when_down: DownPolicy, replicates: bool) -> Result<Cluster, String> {
    let mut cluster = Cluster::start(rng, Shape::of(1, 1).with_remote(), |config| {
        let acl = &mut config.acl;
        (acl.datacenter, acl.master_token) = (Some("dc2".to_owned()), Some("root".to_owned()));
        acl.replication_token = replicates.then(|| "root".to_owned());
        (acl.when_down, acl.by_default, acl.enforced.version_8) = (when_down, DefaultPolicy::Deny, true);
    })?;
    for secret in ["a", "b", "c"] {
        cluster.must(PRIMARY, set(secret, true))?;
    }
    cluster.run(millis(12_000));
    Ok(cluster)
}

/// Checks that a replicated change to a token invalidates the cached copy before its TTL expires. All other tokens must
/// stay cached.
pub(super) fn changes(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = start(rng, DownPolicy::ExtendCache, true)?;
    let mut tokens = [("a", ALLOWED), ("b", ALLOWED)];
    for (secret, reply) in &tokens {
        same!(
            "tokens/replica",
            cluster.call(SERVER, permit(secret))?,
            *reply,
            "the first reply for the token {secret}"
        );
    }
    for _ in 0..6 {
        let (secret, reply) = &mut tokens[rng.below(2) as usize];
        let (changed, may_write) = (*secret, reply.is_err());
        cluster.must(PRIMARY, set(changed, may_write))?;
        *reply = if may_write { ALLOWED } else { Err(Error::PermissionDenied) };
        cluster.run(millis(1_200));
        for (secret, reply) in &tokens {
            cluster.sent.clear();
            same!(
                "tokens/replica",
                cluster.call(SERVER, permit(secret))?,
                *reply,
                "{secret} after a change of {changed}"
            );
            same!(
                "tokens/lookups",
                lookups(&cluster, secret).len(),
                usize::from(*secret == changed),
                "lookups of {secret}"
            );
        }
    }
    Ok(())
}

/// Checks how tokens are resolved while the primary datacenter is unreachable. Agents may fall back to the replicated
/// tokens only if the ACL down policy is `extend-cache`.
pub(super) fn outage(rng: &mut Rng) -> CheckOutcome {
    let when_down = *rng.pick(&[DownPolicy::ExtendCache, DownPolicy::ExtendCache, DownPolicy::Deny]);
    let replicates = !rng.one_in(4);
    let mut cluster = start(rng, when_down, replicates)?;
    cluster.silent = Some(PRIMARY);
    let uses_replica = replicates && when_down == DownPolicy::ExtendCache;
    let verdict = if uses_replica { ALLOWED } else { Err(Error::PermissionDenied) };
    let id = cluster.send(SERVER, permit("a"));
    same!(
        "tokens/replica",
        cluster.wait(id)?,
        (millis(3_000), verdict.clone()),
        "the server's reply with {when_down:?}"
    );
    if uses_replica || when_down == DownPolicy::Deny {
        let (id, wait) = (cluster.send(CLIENT, permit("b")), if uses_replica { Duration::ZERO } else { millis(4_000) });
        same!("tokens/replica", cluster.wait(id)?, (wait, verdict), "the client agent's reply with {when_down:?}");
    }
    if !uses_replica {
        return Ok(());
    }
    let unreachable = Error::DatacenterUnreachable("dc2".to_owned());
    for (secret, expected) in [("c", Ok(vec!["c".to_owned()])), ("none", Err(unreachable))] {
        let own = acl::Request::Query { query: Query::Own(secret.to_owned()), read: ReadOptions::default() };
        let id = cluster.send(SERVER, Call { token: Some(secret.to_owned()), ..Call::new(own) });
        let secrets = cluster.wait(id)?.1.map(|response| match response {
            Response::AclRecords(read) => match read.value {
                Records::Tokens(tokens) => tokens.iter().map(|token| token.id.clone()).collect(),
                _ => Vec::new(),
            },
            _ => Vec::new(),
        });
        same!("tokens/own-token", secrets, expected, "the token {secret} from the replica");
    }
    Ok(())
}

/// Checks where a secondary datacenter's local tokens are stored. With token replication enabled, the secondary must
/// store them itself.
pub(super) fn local_tokens(rng: &mut Rng) -> CheckOutcome {
    let replicates = !rng.one_in(4);
    let mut cluster = start(rng, DownPolicy::Deny, replicates)?;
    for _ in 0..4 {
        let (accessor, secret, is_local) = (rng.uuid(), rng.uuid().to_string(), !rng.one_in(3));
        let local_to = is_local.then(|| "dc1".to_owned());
        let create =
            Change::CreateToken(TokenSpec { accessor, secret: secret.clone(), local_to, ..TokenSpec::default() });
        let is_here = is_local && replicates;
        for change in [create, Change::DeleteToken(accessor)] {
            let (host, before) = (*rng.pick(&[SERVER, CLIENT]), cluster.agents[PRIMARY].store().index());
            let what = format!("{change:?} on host {host}");
            let exists = matches!(change, Change::CreateToken(_));
            cluster.must(host, acl::Request::Change(Box::new(change)))?;
            let has_changed = cluster.agents[PRIMARY].store().index() != before;
            same!("tokens/local", has_changed, !is_here, "whether the primary datacenter stored {what}");
            if is_here {
                let error = if exists { Error::PermissionDenied } else { Error::UnknownToken };
                same!("tokens/local", cluster.call(SERVER, permit(&secret))?, Err(error), "the token after {what}");
            }
        }
    }
    Ok(())
}
