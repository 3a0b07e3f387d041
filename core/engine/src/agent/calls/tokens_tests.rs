//! Tests of token resolution and caching. The tests that involve replicas are in `sim/tests/cluster/wan`.

use super::*;
use crate::config::DefaultPolicy;
use crate::id::PeerId;

const SECOND: Duration = Duration::from_secs(1);

struct Bench {
    tokens: KnownTokens,
    config: Config,
    now: Instant,
}

impl Bench {
    fn new(when_down: DownPolicy) -> Self {
        let acl = Acl { ttl: Some(SECOND * 5), when_down, by_default: DefaultPolicy::Deny, ..Acl::default() };
        let config = Config { acl, ..Config::new(PeerId::default(), "a", "10.0.0.1:8300".parse().unwrap()) };
        Self { tokens: KnownTokens::default(), config, now: Instant::from_millis(100_000) }
    }

    fn pass(&mut self, seconds: u32) {
        self.now = self.now + SECOND * seconds;
    }

    /// Simulates a token lookup. An arbitrary server replies first, with `of_any`. If that reply needs confirmation,
    /// the leader then replies with `of_leader`. Returns whether the leader was queried.
    fn ask(&mut self, id: &str, of_any: &Reply, of_leader: &Reply) -> bool {
        let sources = Sources { now: self.now, config: &self.config, replica: None };
        let question = self.tokens.question(sources, id.to_owned(), false);
        let is_doubted = self.tokens.handle_reply(sources, &question, of_any);
        if is_doubted {
            let question = self.tokens.question(sources, id.to_owned(), true);
            assert!(!self.tokens.handle_reply(sources, &question, of_leader));
        }
        is_doubted
    }

    fn learn(&mut self, id: &str, reply: &Reply) {
        self.ask(id, reply, reply);
    }

    fn may_read(&self, id: &str) -> Option<bool> {
        let answer = self.tokens.get(Sources { now: self.now, config: &self.config, replica: None }, id);
        answer.map(|authority| authority.is_ok_and(|authority| authority.may_read_key(b"a")))
    }
}

fn reply(exists: bool, index: u64, last_contact: Duration) -> Reply {
    let token = Token { id: "t".to_owned(), rules: "key \"a\" { policy = \"read\" }".to_owned(), ..Token::default() };
    let meta = ReadMeta { index: Index(index), known_leader: true, last_contact };
    Ok(Response::Tokens(Read { meta, value: exists.then(|| Arc::new(token)).into_iter().collect() }))
}

fn found(index: u64) -> Reply {
    reply(true, index, Duration::ZERO)
}

fn missing(index: u64) -> Reply {
    reply(false, index, Duration::ZERO)
}

const SILENT: Reply = Err(Error::NoServers);

#[test]
fn answer_is_valid_until_it_expires() {
    let mut bench = Bench::new(DownPolicy::ExtendCache);
    bench.learn("t", &found(1));
    bench.pass(4);
    assert_eq!(bench.may_read("t"), Some(true));
    bench.pass(1);
    assert_eq!(bench.may_read("t"), None);
    bench.learn("t", &Ok(Response::TokenUnchanged));
    bench.pass(4);
    assert_eq!(bench.may_read("t"), Some(true));
    bench.config.acl.ttl = Some(Duration::ZERO);
    bench.learn("t", &missing(2));
    assert_eq!(bench.may_read("t"), Some(false));
    bench.pass(1);
    assert_eq!(bench.may_read("t"), None);
}

#[test]
fn age_of_an_answer_is_part_of_its_ttl() {
    let mut bench = Bench::new(DownPolicy::ExtendCache);
    assert!(!bench.ask("t", &reply(true, 1, SECOND * 3), &SILENT));
    bench.pass(2);
    assert_eq!(bench.may_read("t"), None);
    assert!(bench.ask("t", &reply(true, 1, SECOND * 5), &missing(2)), "a lagging server's reply is not trusted");
    assert_eq!(bench.may_read("t"), Some(false));
    bench.pass(5);
    assert!(bench.ask("t", &found(1), &SILENT), "a reply older than the cached token is not trusted");
    assert_eq!(bench.may_read("t"), Some(false));
}

#[test]
fn followers_answer_while_there_is_no_leader() {
    let mut bench = Bench::new(DownPolicy::Deny);
    bench.ask("t", &reply(true, 1, SECOND * 60), &Err(Error::NoLeader));
    assert_eq!(bench.may_read("t"), Some(true));
    bench.config.acl.when_down = DownPolicy::ExtendCache;
    bench.pass(5);
    bench.ask("t", &missing(2), &Err(Error::NoLeader));
    assert_eq!(bench.may_read("t"), Some(false));
}

#[test]
fn down_policy_applies_until_a_probe_is_answered() {
    for (when_down, known, unknown) in
        [(DownPolicy::ExtendCache, true, false), (DownPolicy::Deny, false, false), (DownPolicy::Allow, true, true)]
    {
        let mut bench = Bench::new(when_down);
        bench.learn("t", &found(1));
        bench.pass(10);
        bench.learn("t", &SILENT);
        assert_eq!(bench.may_read("never seen"), None);
        bench.learn("never seen", &SILENT);
        bench.pass(100);
        assert_eq!((bench.may_read("t"), bench.may_read("never seen")), (Some(known), Some(unknown)), "{when_down:?}");
        let probe = bench.tokens.poll_probe(bench.now).unwrap();
        assert_eq!(bench.tokens.poll_timeout(), None, "one probe at a time");
        bench.learn(&probe, &found(1));
        assert_eq!((bench.may_read("t"), bench.may_read("never seen")), (None, None));
    }
}

#[test]
fn fallback_of_a_server_obeys_the_down_policy_and_newer_answers() {
    let mut bench = Bench::new(DownPolicy::Deny);
    bench.learn("t", &reply(true, 1, FALLBACK_AGE));
    assert_eq!(bench.may_read("t"), Some(false));
    for (first, index, allowed) in
        [(missing(5), 4, false), (missing(5), 0, false), (found(5), 4, true), (found(5), 6, false)]
    {
        let mut bench = Bench::new(DownPolicy::ExtendCache);
        bench.learn("t", &first);
        bench.pass(10);
        bench.learn("t", &reply(first == missing(5), index, FALLBACK_AGE));
        assert_eq!(bench.may_read("t"), Some(allowed), "{first:?} {index}");
    }
}

#[test]
fn unknown_tokens_do_not_evict_known_ones() {
    let mut bench = Bench::new(DownPolicy::ExtendCache);
    bench.learn("t", &found(1));
    for flood in [missing(1), SILENT] {
        bench.pass(10);
        (0..MAX_UNKNOWN * 2).for_each(|number| bench.learn(&number.to_string(), &flood));
    }
    assert_eq!(bench.may_read("t"), Some(true));
    assert!(bench.tokens.unknown.get("0").is_none() && bench.tokens.unresolved.get("0").is_none());
}

#[test]
fn logout_revokes_immediately_and_a_lagging_server_does_not_undo_it() {
    let mut bench = Bench::new(DownPolicy::ExtendCache);
    bench.learn("t", &found(1));
    bench.tokens.handle_logout(Sources { now: bench.now, config: &bench.config, replica: None }, "t");
    assert_eq!(bench.may_read("t"), Some(false));
    bench.pass(6);
    assert!(bench.ask("t", &found(1), &SILENT));
    assert_eq!(bench.may_read("t"), Some(false));
}

#[test]
fn disputed_token_is_resolved_again() {
    let mut bench = Bench::new(DownPolicy::ExtendCache);
    bench.learn("t", &found(1));
    bench.pass(1);
    bench.tokens.dispute("t");
    assert_eq!(bench.may_read("t"), None);
    bench.learn("t", &found(1));
    bench.pass(1);
    assert_eq!(bench.may_read("t"), Some(true));
}
