//! Checks how an agent resolves tokens when servers lag, fail or contradict each other.

use std::sync::Arc;

use lictor_core::api::acl::{self, ANONYMOUS, AuthChange, Token};
use lictor_core::api::{Call, Consistency, Error, Read, ReadMeta, Reply, Request, Response};
use lictor_core::config::{DefaultPolicy, DownPolicy};
use lictor_core::id::{CallId, Index};
use lictor_core::rng::Rng;
use lictor_core::rpc::Forward;
use lictor_core::time::Duration;

use super::tokens::{ALLOWED, permit, set};
use crate::harness::cluster::{Cluster, Shape, TICK, millis};
use crate::harness::interceptor::MockServer;
use crate::harness::requests::{get, stale};
use crate::harness::{CheckOutcome, RngExt as _};
use Version::{Missing, Reader, Writer};

const DENIED: Reply = Err(Error::PermissionDenied);
const UNKNOWN: Reply = Err(Error::UnknownToken);
const FAILURE: Reply = Err(Error::NoLeader);
const UNCHANGED: Reply = Ok(Response::TokenUnchanged);
/// The pause after a failed lookup.
const RETRY: Duration = millis(1_000);
/// The age with which a server reports that it could not reach the primary datacenter.
const FALLBACK: Duration = Duration::from_secs(365 * 24 * 3_600);

/// The state of a token on a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    Writer,
    Reader,
    Missing,
}

impl Version {
    fn token(self) -> Option<Token> {
        let rules = format!("agent \"\" {{ policy = \"{}\" }}", if self == Writer { "write" } else { "read" });
        (self != Missing).then(|| Token { id: "t".to_owned(), rules, ..Token::default() })
    }

    fn verdict(self) -> Reply {
        match self {
            Writer => ALLOWED,
            Reader => DENIED,
            Missing => UNKNOWN,
        }
    }

    /// Returns the answer of a server that is in contact with its leader.
    fn at(self, index: u64) -> Reply {
        answer(self.token(), index, Duration::ZERO)
    }
}

fn answer(token: Option<Token>, index: u64, last_contact: Duration) -> Reply {
    let meta = ReadMeta { index: Index(index), known_leader: true, last_contact };
    Ok(Response::Tokens(Read { meta, value: token.into_iter().map(Arc::new).collect() }))
}

#[derive(Debug)]
struct Script {
    mock: MockServer,
    ttl: Duration,
    extends_cache: bool,
    /// The time that the server takes for each lookup.
    latency: Duration,
    /// The fingerprint in the latest lookup.
    fingerprint: Option<u64>,
}

impl Script {
    /// Starts a client agent whose tokens are stored in the datacenter `primary`.
    fn start(rng: &mut Rng, primary: &str) -> Result<Self, String> {
        let (ttl, extends_cache) = (millis(rng.between(300, 1_400)), !rng.one_in(3));
        let cluster = Cluster::start(rng, Shape::of(1, 1), |config| {
            let acl = &mut config.acl;
            (acl.datacenter, acl.ttl) = (Some(primary.to_owned()), Some(ttl));
            (acl.by_default, acl.enforced.version_8) = (DefaultPolicy::Deny, true);
            acl.when_down = if extends_cache { DownPolicy::ExtendCache } else { DownPolicy::Deny };
        })?;
        Ok(Self {
            mock: MockServer::new(cluster, 1, 0),
            ttl,
            extends_cache,
            latency: Duration::ZERO,
            fingerprint: None,
        })
    }

    fn run(&mut self, time: Duration) {
        self.mock.cluster.run(time);
    }

    /// Returns the only new call, which must be a lookup of `secret`.
    fn lookup(&mut self, secret: &str, consistency: Consistency, what: &str) -> Result<Forward, String> {
        let forward = self.mock.expect_call(what)?;
        let Request::Acl(acl::Request::Resolve { id, known, read }) = &forward.call.request else {
            return Err(violation!("tokens/lookups", "{what}: expected a lookup, got {forward:?}"));
        };
        same!("tokens/lookups", (id.as_str(), read.consistency), (secret, consistency), "the lookup for {what}");
        self.fingerprint = *known;
        Ok(forward)
    }

    /// Uses a token, and leaves its lookup unanswered.
    fn begin(&mut self, secret: &str) -> Result<(CallId, Forward), String> {
        let id = self.mock.cluster.send(self.mock.host, permit(secret));
        Ok((id, self.lookup(secret, Consistency::Stale, secret)?))
    }

    /// Uses a token, and expects one lookup per answer: the first on any server, and the second on the leader.
    fn check(&mut self, secret: &str, answers: &[Reply], expected: &Reply) -> CheckOutcome {
        let what = format!("the token {secret} with the answers {answers:?}");
        let id = self.mock.cluster.send(self.mock.host, permit(secret));
        for (answer, consistency) in answers.iter().zip([Consistency::Stale, Consistency::Default]) {
            let lookup = self.lookup(secret, consistency, &what)?;
            self.run(self.latency);
            self.mock.reply(&lookup, answer.clone());
        }
        self.mock.expect_no_call(&what)?;
        same!("tokens/verdict", self.mock.result(id), Some(expected.clone()), "the reply for {what}");
        Ok(())
    }

    /// Checks that a token needs no lookup for `time`, and advances to the end of that period.
    fn check_cached_for(&mut self, secret: &str, time: Duration, expected: &Reply) -> CheckOutcome {
        self.run(time.saturating_sub(TICK));
        self.check(secret, &[], expected)?;
        self.run(TICK);
        Ok(())
    }

    /// Sends a request with the token `t`, and answers the request on the server.
    fn forward(&mut self, request: Request, reply: Reply) -> CheckOutcome {
        self.mock.cluster.send(self.mock.host, Call { request, ..permit("t") });
        let call = self.mock.expect_call("a request with a token")?;
        self.mock.reply(&call, reply);
        self.run(TICK);
        Ok(())
    }

    fn while_down(&self, cached: Version) -> Reply {
        if self.extends_cache { cached.verdict() } else { DENIED }
    }
}

/// Checks which answers need the leader's confirmation, which answer takes effect, and when that answer expires.
pub(crate) fn lagging_servers(rng: &mut Rng) -> CheckOutcome {
    let mut script = Script::start(rng, "dc1")?;
    let (ttl, too_old, mut cached) = (script.ttl, script.ttl.max(RETRY), (Writer, 10_u64));
    script.check("t", &[Writer.at(10)], &ALLOWED)?;
    script.run(ttl);
    for _ in 0..40 {
        script.latency = millis(rng.below(50));
        let [version, on_leader] = [(); 2].map(|()| *rng.pick(&[Writer, Reader, Missing]));
        let index = *rng.pick(&[0, cached.1.saturating_sub(1), cached.1, cached.1 + 1, cached.1 + 5]);
        let age = *rng.pick(&[Duration::ZERO, millis(100), too_old - TICK, too_old]);
        let (is_behind, left) = (index < cached.1, ttl - script.latency);
        let first = answer(version.token(), index, age);
        let (answers, accepted, lifetime) = if cached.0 != Missing && rng.one_in(6) {
            (vec![UNCHANGED], Some(cached), left)
        } else if script.extends_cache && rng.one_in(3) {
            // A replica without an index may change a token, but must not revive it.
            let is_ignored = if index == 0 { is_behind && cached.0 == Missing } else { is_behind };
            let accepted = if is_ignored { cached } else { (version, index) };
            (vec![answer(version.token(), index, FALLBACK)], Some(accepted), left)
        } else if version != Missing && !is_behind && age < too_old {
            (vec![first], Some((version, index)), left.saturating_sub(age))
        } else if rng.one_in(2) {
            (vec![first, on_leader.at(cached.1 + 5)], Some((on_leader, cached.1 + 5)), left)
        } else if is_behind {
            (vec![first, FAILURE], None, RETRY)
        } else {
            (vec![first, FAILURE], Some((version, index)), ttl)
        };
        let verdict = accepted.map_or_else(|| script.while_down(cached.0), |(version, _)| version.verdict());
        script.check("t", &answers, &verdict)?;
        let fingerprint = cached.0.token().map(|token| token.fingerprint());
        same!("tokens/lookups", script.fingerprint, fingerprint, "the fingerprint of {cached:?}");
        script.check_cached_for("t", lifetime, &verdict)?;
        cached = accepted.unwrap_or(cached);
    }

    // Only the leader can rule out a token that the agent has never seen. The anonymous token always exists.
    script.check("new", &[Missing.at(1), FAILURE], &DENIED)?;
    script.check("uncached", &[UNCHANGED, UNCHANGED], &DENIED)?;
    script.check(ANONYMOUS, &[Missing.at(1), FAILURE], &DENIED)?;
    script.check_cached_for(ANONYMOUS, ttl, &DENIED)?;
    script.check(ANONYMOUS, &[Writer.at(2)], &ALLOWED)?;
    if script.extends_cache {
        // An answer that took longer than the TTL still serves the call that waited for it.
        script.check("slow", &[Writer.at(5)], &ALLOWED)?;
        script.run(ttl);
        script.latency = ttl;
        script.check("slow", &[answer(None, 4, FALLBACK)], &ALLOWED)?;
    }
    Ok(())
}

/// Checks which failures start an outage, and when the agent probes the servers during the outage.
pub(crate) fn failures(rng: &mut Rng) -> CheckOutcome {
    let mut script = Script::start(rng, "dc1")?;
    // A failure affects only its own token if another lookup has succeeded in the meantime.
    let (id, lookup) = script.begin("a")?;
    script.run(millis(rng.below(2)));
    script.check("b", &[Writer.at(1)], &ALLOWED)?;
    script.mock.reply(&lookup, FAILURE);
    same!("tokens/verdict", script.mock.result(id), Some(DENIED), "the reply after a failed lookup");
    script.check_cached_for("a", RETRY, &DENIED)?;
    script.check("a", &[Writer.at(1)], &ALLOWED)?;

    script.run(script.ttl);
    let failure = if script.extends_cache { FAILURE } else { answer(Writer.token(), 1, FALLBACK) };
    let (verdict, mut due) = (script.while_down(Writer), script.mock.cluster.now + RETRY);
    script.check("a", &[failure], &verdict)?;
    script.run(millis(rng.between(1, 900)));
    script.check("b", &Vec::from_iter((!script.extends_cache).then_some(FAILURE)), &verdict)?;
    script.check("c", &[FAILURE], &DENIED)?;
    for reply in [FAILURE, FAILURE, Reader.at(1)] {
        script.check_cached_for("c", due.since(script.mock.cluster.now), &DENIED)?;
        let probe = script.lookup(ANONYMOUS, Consistency::Stale, "a probe")?;
        let latency = millis(rng.below(2_000));
        script.run(latency);
        script.mock.reply(&probe, reply);
        due = due + RETRY.max(latency + millis(1));
    }
    script.check("c", &[Writer.at(1)], &ALLOWED)?;

    // A timeout starts an outage only if no server has answered during the whole wait.
    let ((id, lookup), case) = (script.begin("d")?, rng.below(3));
    if case == 0 {
        script.mock.reply(&lookup, answer(Writer.token(), 1, millis(1_400)));
        script.lookup("d", Consistency::Default, "an old answer")?;
    } else if case == 1 {
        script.run(TICK);
        script.check("e", &[Writer.at(1)], &ALLOWED)?;
    }
    same!(
        "tokens/verdict",
        script.mock.cluster.wait(id)?.1,
        if case == 0 { ALLOWED } else { DENIED },
        "timeout {case}"
    );
    script.run(millis(1));
    same!("tokens/probe", script.mock.new_calls().len(), usize::from(case == 2), "the probes after timeout {case}");
    Ok(())
}

/// Checks that a rejected call invalidates its cached token, and that no lagging server can undo a logout.
pub(crate) fn deletions(rng: &mut Rng) -> CheckOutcome {
    let (mut script, index) = (Script::start(rng, "dc1")?, rng.between(2, 100));
    script.check("t", &[Writer.at(index)], &ALLOWED)?;
    script.forward(get("k", stale()), UNKNOWN)?;
    let confirmation = if script.extends_cache { answer(None, index - 1, FALLBACK) } else { UNCHANGED };
    script.check("t", &[confirmation], &ALLOWED)?;
    script.check_cached_for("t", script.ttl, &ALLOWED)?;

    let (id, lookup) = script.begin("t")?;
    script.forward(acl::Request::Auth(Box::new(AuthChange::Logout("t".to_owned()))).into(), ALLOWED)?;
    script.check("t", &[], &UNKNOWN)?;
    script.mock.reply(&lookup, if rng.one_in(2) { UNCHANGED } else { Writer.at(index) });
    let lookup = script.lookup("t", Consistency::Default, "an answer from before a logout")?;
    script.mock.reply(&lookup, if rng.one_in(2) { FAILURE } else { Missing.at(index + 1) });
    same!("tokens/verdict", script.mock.result(id), Some(UNKNOWN), "the reply after a logout");
    Ok(())
}

/// Checks that a secondary datacenter never compares a local token's index with an index of the primary datacenter.
pub(crate) fn local_indexes(rng: &mut Rng) -> CheckOutcome {
    let is_secondary = rng.one_in(2);
    let mut script = Script::start(rng, if is_secondary { "dc2" } else { "dc1" })?;
    let mut local = Token { id: "t".to_owned(), ..Token::default() };
    local.details.get_or_insert_default().stored_locally = true;
    let local_at = |index| answer(Some(local.clone()), index, Duration::ZERO);
    for (reply, needs_leader) in
        [(Reader.at(5), false), (local_at(9), is_secondary), (local_at(8), true), (Reader.at(6), !is_secondary)]
    {
        script.check("t", &vec![reply; 1 + usize::from(needs_leader)], &DENIED)?;
        script.run(script.ttl);
    }
    Ok(())
}

/// Checks how a secondary datacenter's server weighs the answers to lookups against its replicated tokens.
pub(crate) fn replica(rng: &mut Rng) -> CheckOutcome {
    let (ttl, refuses_openly) = (millis(rng.between(300, 900)), rng.one_in(2));
    let mut cluster = Cluster::start(rng, Shape::LONE.with_remote(), |config| {
        let acl = &mut config.acl;
        (acl.datacenter, acl.master_token) = (Some("dc2".to_owned()), Some("root".to_owned()));
        (acl.replication_token, acl.ttl, acl.refuses_openly) = (Some("root".to_owned()), Some(ttl), refuses_openly);
        (acl.when_down, acl.by_default, acl.enforced.version_8) = (DownPolicy::ExtendCache, DefaultPolicy::Deny, true);
    })?;
    for secret in ["a", "b", "c"] {
        cluster.must(1, set(secret, false))?;
    }
    cluster.run(millis(12_000));
    let Response::TokenReplication(status) = cluster.must(0, acl::Request::Replication)? else {
        return Err(violation!("limits/accepted", "a response has the wrong type"));
    };
    let (mut mock, index) = (MockServer::new(cluster, 0, 1), status.index.0);
    mock.selects = |request| matches!(request, Request::Acl(acl::Request::Resolve { .. }));
    let mut script = Script { mock, ttl, extends_cache: true, latency: Duration::ZERO, fingerprint: None };
    script.check("a", &[Reader.at(index - 1), Writer.at(index + 1)], &ALLOWED)?;
    script.check("b", &[Writer.at(index + rng.below(2))], &ALLOWED)?;
    script.check("c", &[Missing.at(index + 1), FAILURE], &UNKNOWN)?;
    script.run(ttl);
    // The cached answers are newer than the replica, so they also apply during an outage.
    script.check("a", &[FAILURE], &ALLOWED)?;
    script.check("c", &[FAILURE], &UNKNOWN)?;
    require!(script.fingerprint.is_none(), "tokens/lookups", "the lookup of a deleted token has a fingerprint");
    script.check("none", &[FAILURE], &if refuses_openly { UNKNOWN } else { DENIED })
}
