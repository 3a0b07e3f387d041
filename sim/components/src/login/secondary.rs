//! Checks which datacenter stores each token. Also checks that requests find the token, for every combination of
//! receiving agent and target datacenter.
//!
//! There are three datacenters with one server each. `dc1` is the primary datacenter. `dc2` replicates tokens and also
//! has a client agent. `dc3` does not replicate tokens.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use bytes::Bytes;
use lictor_core::api::acl::{self, AuthChange, Change, Grants, Link, Policy, Query, RuleSet, Token, TokenSpec};
use lictor_core::api::snapshot::{self, Step};
use lictor_core::api::{Call, ReadOptions, Reply, Request, Response, kv};
use lictor_core::config::{Config, Wan};
use lictor_core::rng::Rng;
use lictor_core::store::image::{Decoder, Encoder};
use lictor_core::time::Duration;
use uuid::Uuid;

use super::fixtures::{
    self, ROOT, SECOND, Verdict, as_root, change, log_in, method, query, records, rule, server, sign, static_keys,
    timeless, token, tokens,
};
use crate::harness::cluster::Cluster;
use crate::harness::requests::with_token;
use crate::harness::{CheckOutcome, RngExt as _, address};

const RULE: &str = "login/token-location";

/// The datacenter of each agent, indexed by agent number. Agents 0 to 2 are the servers, one per datacenter, so these
/// numbers also serve as datacenter numbers.
const DATACENTERS: [&str; 4] = ["dc1", "dc2", "dc3", "dc2"];
const PRIMARY: usize = 0;
const REPLICA: usize = 1;
const PLAIN: usize = 2;
const CLIENT: usize = 3;

fn config(agent: usize) -> Config {
    let mut config = server(agent, DATACENTERS[agent]);
    if agent == CLIENT {
        (config.server, config.bootstrap) = (false, None);
        config.gossip.retry_join = vec![format!("{}:8301", address(REPLICA).ip())];
    } else {
        let mut wan = Wan::new(SocketAddr::new(address(agent).ip(), 8302));
        wan.retry.join = (0..agent).map(|other| format!("{}:8302", address(other).ip())).collect();
        config.wan = Some(wan);
    }
    config.acl.master_token.take_if(|_| agent != PRIMARY);
    config.acl.replication_token = (agent == REPLICA).then(|| ROOT.to_owned());
    config
}

/// A token that has been created.
#[derive(Debug)]
struct Created {
    token: Token,
    /// The datacenter that stores the original.
    home: usize,
    /// The only datacenter in which the token is valid.
    local_to: Option<usize>,
}

struct Story {
    cluster: Cluster,
    /// The agent that receives calls.
    entry: usize,
    rng: Rng,
    tokens: Vec<Created>,
}

fn policy(name: &str) -> acl::Request {
    let rules = RuleSet::new("key_prefix \"\" { policy = \"write\" }".to_owned(), Vec::new());
    change(Change::SetPolicy(Policy { name: name.to_owned(), rules, ..Policy::default() }))
}

fn new_token(policy: &str, local_to: Option<&str>, ttl: Option<Duration>) -> acl::Request {
    let grants = Grants { policies: vec![Link { name: policy.to_owned(), ..Link::default() }], ..Grants::default() };
    change(Change::CreateToken(TokenSpec {
        grants,
        local_to: local_to.map(str::to_owned),
        ttl,
        ..TokenSpec::default()
    }))
}

fn put() -> kv::Request {
    kv::Request::Put { key: "k".into(), value: "v".into(), flags: 0, mode: kv::PutMode::Set }
}

/// Rewrites a snapshot so that its local tokens do not name their datacenter, as in an archive from Consul.
fn without_datacenter_names(pieces: &[Bytes]) -> Option<Vec<Bytes>> {
    let mut decoder = Decoder::new();
    pieces.iter().try_for_each(|piece| decoder.feed(piece)).ok()?;
    let (meta, store) = decoder.finish().ok()?;
    let mut contents = store.contents();
    for details in contents.tokens.iter_mut().filter_map(|token| token.details.as_mut()) {
        details.local_to = Some(String::new());
    }
    let mut encoder = Encoder::new(meta, contents.into_store().ok()?, 1 << 16);
    Some(std::iter::from_fn(|| encoder.next_piece()).collect())
}

impl Story {
    /// Sends a call to `datacenter` through a random agent.
    fn ask(&mut self, datacenter: usize, call: Call) -> Result<Reply, String> {
        self.entry = self.rng.below(4) as usize;
        self.ask_entry(datacenter, call)
    }

    fn must(&mut self, request: Request) -> CheckOutcome {
        Verdict::Accepted.check(RULE, "a valid request", &self.cluster.call(self.entry, as_root(request))?)
    }

    /// Sends a call to `datacenter` through the currently selected agent, `entry`.
    fn ask_entry(&mut self, datacenter: usize, mut call: Call) -> Result<Reply, String> {
        let name = DATACENTERS[datacenter];
        call.datacenter = (DATACENTERS[self.entry] != name || self.rng.one_in(3)).then(|| name.to_owned());
        self.cluster.call(self.entry, call)
    }

    /// Sends a request to `agent`, using the management token. The request targets that agent's own datacenter.
    fn at(&mut self, agent: usize, request: impl Into<Request>) -> Result<Reply, String> {
        self.entry = agent;
        self.cluster.call(self.entry, as_root(request))
    }

    fn has(&self, agent: usize, token: &Token) -> bool {
        self.cluster.agents[agent].store().token(&token.id).is_some()
    }

    fn await_replica(&mut self, token: &Token) -> CheckOutcome {
        self.cluster.wait_until("dc2 has replicated a token", |cluster| {
            cluster.agents[REPLICA].store().token(&token.id).is_some()
        })
    }

    fn create(&mut self, datacenter: usize) -> CheckOutcome {
        let (local_to, name) = ((!self.rng.one_in(3)).then_some(datacenter), DATACENTERS[datacenter]);
        self.entry = self.rng.below(4) as usize;
        // An empty name stands for the agent's own datacenter.
        let is_implied = DATACENTERS[self.entry] == name && self.rng.one_in(2);
        let written = local_to.map(|_| if is_implied { "" } else { name });
        let token = token(self.ask_entry(datacenter, as_root(new_token("app", written, None)))?)?;
        let home = if local_to == Some(REPLICA) { REPLICA } else { PRIMARY };
        let scope = token.details.as_ref().and_then(|details| details.local_to.as_deref());
        let found = (scope, token.is_stored_locally(), self.has(home, &token), self.has(PRIMARY, &token));
        let what = format_args!("a token for {name} that was requested at agent {}", self.entry);
        same!(RULE, found, (local_to.map(|_| name), home == REPLICA, true, home == PRIMARY), "{what}");
        self.tokens.push(Created { token, home, local_to });
        Ok(())
    }

    /// Reads, uses or deletes a random token in a datacenter.
    fn touch(&mut self, datacenter: usize) -> CheckOutcome {
        let number = self.rng.below(self.tokens.len() as u64) as usize;
        let Created { token, home, local_to } = &self.tokens[number];
        let (token, home, local_to) = (token.clone(), *home, *local_to);
        let is_found = home == PRIMARY || home == datacenter;
        // The agents of `dc2` find its tokens even if a request names the primary datacenter. That is not a promise.
        let agents: &[usize] = if is_found || datacenter == PLAIN { &[0, 1, 2, 3] } else { &[PRIMARY, PLAIN] };
        self.entry = *self.rng.pick(agents);
        let what = |action: &str, agent: usize| {
            let (name, home) = (DATACENTERS[datacenter], DATACENTERS[home]);
            format!("{action} in {name} through agent {agent}, for a token from {home} that is local to {local_to:?}")
        };
        match self.rng.below(5) {
            0 | 1 => {
                let found = tokens(self.ask_entry(datacenter, as_root(query(Query::Token(token.accessor()))))?)?;
                same!(RULE, found, Vec::from_iter(is_found.then_some(token)), "{}", what("a read", self.entry));
                Ok(())
            }
            2 | 3 => {
                self.entry = if datacenter == REPLICA && self.rng.one_in(2) { CLIENT } else { datacenter };
                let reply = self.cluster.call(self.entry, with_token(&token.id, put()))?;
                let is_valid = local_to.is_none_or(|only| only == datacenter);
                same!(
                    RULE,
                    reply.is_ok(),
                    is_valid,
                    "{}",
                    what(&format!("a write with the reply {reply:?}"), self.entry)
                );
                Ok(())
            }
            _ => {
                let reply = self.ask_entry(datacenter, as_root(change(Change::DeleteToken(token.accessor()))))?;
                let what = what(&format!("a deletion with the reply {reply:?}"), self.entry);
                self.tokens.retain(|other| !is_found || other.token.id != token.id);
                same!(RULE, self.has(home, &token), !is_found, "{what}");
                Ok(())
            }
        }
    }

    /// Lists the tokens of `datacenter`. The local tokens of `dc2` must appear in the listing of `dc2`, and in no other
    /// listing.
    fn list(&mut self, datacenter: usize) -> CheckOutcome {
        let listed = tokens(self.ask(datacenter, as_root(query(Query::Tokens { policy: None, role: None })))?)?;
        let found: BTreeSet<Uuid> = listed.iter().filter(|it| it.is_stored_locally()).map(Token::accessor).collect();
        let own = self.tokens.iter().filter(|it| it.home == REPLICA && datacenter == REPLICA);
        let what = format_args!("the local tokens that agent {} lists for {}", self.entry, DATACENTERS[datacenter]);
        same!(RULE, found, own.map(|it| it.token.accessor()).collect::<BTreeSet<_>>(), "{what}");
        Ok(())
    }

    /// Creates the auth method `m` in both `dc1` (the primary) and `dc2`. Checks that deleting the method in `dc2` does
    /// not delete the tokens issued by `dc1`.
    fn check_methods(&mut self) -> CheckOutcome {
        let (local, jwt) = (method("m", &static_keys()), sign(0, "", &timeless()));
        let mut global = local.clone();
        global.token_locality = "global".to_owned();
        let (disabled, delete) = (Verdict::Invalid("Local tokens are disabled"), AuthChange::DeleteMethod("m".into()));
        for (datacenter, request, verdict) in [
            (PLAIN, AuthChange::SetMethod(local.clone()), disabled),
            (PLAIN, delete.clone(), disabled),
            (REPLICA, AuthChange::SetMethod(global.clone()), Verdict::Invalid("only be used in the primary")),
            (REPLICA, AuthChange::SetMethod(local), Verdict::Accepted),
            (REPLICA, AuthChange::SetRule(rule("m", "policy", "app")), Verdict::Accepted),
            (PRIMARY, AuthChange::SetMethod(global), Verdict::Accepted),
            (PRIMARY, AuthChange::SetRule(rule("m", "policy", "app")), Verdict::Accepted),
        ] {
            let reply = self.ask(datacenter, as_root(request.clone()))?;
            verdict.check(RULE, format_args!("{request:?} in {}", DATACENTERS[datacenter]), &reply)?;
        }
        let (own, foreign) =
            (token(self.ask(REPLICA, log_in("m", &jwt))?)?, token(self.ask(PRIMARY, log_in("m", &jwt))?)?);
        self.await_replica(&foreign)?;
        let saved = self.at(REPLICA, snapshot::Request::Save { read: ReadOptions::default() })?;
        Verdict::Accepted.check(RULE, "deleting a method", &self.ask(REPLICA, as_root(delete))?)?;
        let found = (self.has(REPLICA, &own), self.has(REPLICA, &foreign));
        same!(RULE, found, (false, true), "the tokens in dc2 after the deletion of its method");
        self.check_restore(saved, &own, &foreign)
    }

    /// Restores a snapshot of `dc2`. The snapshot holds only local records, and the restore replaces only those.
    fn check_restore(&mut self, saved: Reply, deleted: &Token, global: &Token) -> CheckOutcome {
        let Ok(Response::Snapshot(image)) = saved else {
            return Err(violation!("login/response-type", "expected a snapshot, but got {saved:?}"));
        };
        let mut pieces: Vec<Bytes> = image.value.pieces().collect();
        let text = String::from_utf8_lossy(&pieces.concat()).into_owned();
        same!(
            RULE,
            (text.contains(&deleted.id), text.contains(&global.id)),
            (true, false),
            "the secrets in a snapshot"
        );
        if self.rng.one_in(2) {
            let rewritten = without_datacenter_names(&pieces);
            pieces = rewritten.ok_or_else(|| violation!(RULE, "the snapshot of dc2 cannot be loaded"))?;
        }
        let newer = token(self.at(REPLICA, new_token("app", Some(""), None))?)?;
        let (id, finish) = (self.rng.uuid(), Step::Finish { pieces: pieces.len() as u32 });
        for step in pieces.into_iter().zip(0..).map(|(bytes, number)| Step::Piece { number, bytes }).chain([finish]) {
            self.must(snapshot::Request::Restore { id, step }.into())?;
        }
        let found = [deleted, global, &newer].map(|token| self.has(REPLICA, token));
        same!(RULE, found, [true, true, false], "the saved, the replicated and the newer token after a restore");
        self.entry = CLIENT;
        Verdict::Accepted.check(
            RULE,
            "a restored token",
            &self.cluster.call(self.entry, with_token(&deleted.id, put()))?,
        )?;
        let request = acl::Request::Resolve { id: deleted.id.clone(), known: None, read: ReadOptions::default() };
        let reply = self.at(REPLICA, request)?;
        let scope = match &reply {
            Ok(Response::Tokens(read)) => read.value.first().and_then(|token| token.details.clone()?.local_to),
            _ => None,
        };
        same!(RULE, scope.as_deref(), Some("dc2"), "the datacenter in {reply:?}");
        same!(
            RULE,
            self.cluster.agents[REPLICA].store().auth_method("m").is_some(),
            true,
            "the method after a restore"
        );
        Ok(())
    }

    /// Checks that `dc2` deletes its own tokens when they expire, and that a deletion ends a blocking query.
    fn check_expiry(&mut self) -> CheckOutcome {
        let watched = token(self.at(REPLICA, new_token("app", Some(""), Some(SECOND * 2)))?)?;
        let expiring = token(self.at(REPLICA, new_token("app", Some(""), Some(SECOND * 3)))?)?;
        let subject = Query::Token(watched.accessor());
        let index = records(self.at(REPLICA, query(subject.clone()))?)?.meta.index;
        let read = ReadOptions { index, ..ReadOptions::default() };
        let watch = self.cluster.send(self.entry, as_root(acl::Request::Query { query: subject, read }));
        self.must(change(Change::DeleteToken(watched.accessor())).into())?;
        let margin = SECOND / 100;
        self.cluster.run(SECOND * 3 - margin);
        same!(
            RULE,
            tokens(self.cluster.reply(watch, "a watch on a token")?)?,
            Vec::new(),
            "a watch on a deleted token"
        );
        same!(RULE, self.has(REPLICA, &expiring), true, "a token just before its expiry");
        self.cluster.run(margin * 2);
        same!(RULE, self.has(REPLICA, &expiring), false, "a token just after its expiry");
        Ok(())
    }

    /// Partitions `dc2` from the primary datacenter. Checks that each datacenter can still manage its own tokens
    /// without waiting for the other.
    fn check_partition(&mut self, global: &Token) -> CheckOutcome {
        for name in ["first", "second"] {
            Verdict::Accepted.check(RULE, "a new policy", &self.at(PRIMARY, policy(name))?)?;
        }
        token(self.at(REPLICA, new_token("second", Some(""), None))?)?;
        self.cluster.cut_off = Some(REPLICA);
        let agent = *self.rng.pick(&[REPLICA, CLIENT]);
        let own = token(self.at(agent, new_token("app", Some(""), None))?)?;
        self.at(agent, change(Change::DeleteToken(own.accessor()))).map(drop)?;
        same!(RULE, self.has(REPLICA, &own), false, "a deleted token in a datacenter that is cut off");
        self.entry = PRIMARY;
        let delete = match self.rng.below(2) {
            0 => change(Change::DeleteToken(global.accessor())),
            _ => acl::Request::Destroy { id: global.id.clone() },
        };
        self.cluster.call(self.entry, Call { datacenter: Some("dc2".to_owned()), ..as_root(delete) }).map(drop)?;
        same!(RULE, self.has(PRIMARY, global), false, "a global token that was deleted with ?dc=dc2");
        Ok(())
    }
}

pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    let cluster = fixtures::start(rng, (0..DATACENTERS.len()).map(config).collect())?;
    let mut story = Story { cluster, entry: PRIMARY, rng: Rng::seeded(rng.u64()), tokens: Vec::new() };
    story.cluster.must(0, policy("app"))?;
    let global = token(story.at(PRIMARY, new_token("app", None, None))?)?;
    story.await_replica(&global)?;
    story
        .cluster
        .wait_until("every datacenter has a leader", |cluster| (0..3).all(|n| cluster.agents[n].raft().is_leader()))?;
    story.cluster.run(SECOND * 5);
    for _ in 0..40 {
        let datacenter = *rng.pick(&[PRIMARY, REPLICA, REPLICA, PLAIN]);
        match rng.below(8) {
            0 => story.list(datacenter)?,
            1..6 if !story.tokens.is_empty() => story.touch(datacenter)?,
            _ => story.create(datacenter)?,
        }
        story.cluster.run(rng.duration(Duration::ZERO, SECOND / 4));
    }
    story.check_methods()?;
    story.check_expiry()?;
    story.check_partition(&global)
}
