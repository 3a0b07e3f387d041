//! Tests of join tokens, enrollments, renewals and CA rotations on a server that `init` has prepared.

use std::collections::BTreeMap;

use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _};
use uuid::Uuid;

use super::driver::{Driver, config};
use crate::api::agent::{self, MemberStatus};
use crate::api::enrollment::{
    Answer, Authority, CreatedToken, Enrollment, Fingerprint, Grant, LIFETIME, MAX_TOKENS, Obstacle,
    PROVISIONAL_LIFETIME, Refusal, Renewal, Report, Request, Role, Rotation, Secret, State, Step, TokenSpec,
};
use crate::api::{self, Call, Error, Reply, Response, acl, snapshot};
use crate::config::{Config, DefaultPolicy};
use crate::disk::file::{FileName, FileOp};
use crate::id::CallId;
use crate::io::Input;
use crate::peers::layout;
use crate::recovery::{self, bootstrap};
use crate::rng::Rng;
use crate::state::authorize;
use crate::state::store::image::{Decoder, Encoder};
use crate::state::store::{Founding, Store};
use crate::time::Duration;

const MANAGEMENT: &str = "0e0e0e0e-0000-4000-8000-000000000001";
const EPOCH: Duration = Duration::from_secs(1_000_000);
const HOUR: Duration = Duration::from_hours(1);

/// The number of the first server's key.
const FOUNDER: u8 = 1;

#[expect(deprecated, reason = "ring has no other way to supply randomness")]
fn random(byte: u8) -> impl ring::rand::SecureRandom {
    ring::test::rand::FixedByteRandom { byte }
}

fn key_pair(key: u8) -> EcdsaKeyPair {
    let document = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &random(key)).unwrap();
    EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, document.as_ref(), &random(key)).unwrap()
}

fn public_key(key: u8) -> Vec<u8> {
    key_pair(key).public_key().as_ref().to_vec()
}

fn sign(key: u8, message: &[u8]) -> Secret<Vec<u8>> {
    Secret(key_pair(key).sign(&random(key), message).unwrap().as_ref().to_vec())
}

fn authority(number: u8) -> Authority {
    Authority { certificate: vec![number; 8] }
}

fn report(trusted: &[u8], issuer: u8, keys: &[u8]) -> Report {
    let fingerprints = |numbers: &[u8]| -> Vec<Fingerprint> {
        numbers.iter().map(|number| authority(*number).fingerprint()).collect()
    };
    Report { trusted: fingerprints(trusted), issuer: authority(issuer).fingerprint(), keys: fingerprints(keys) }
}

fn enrollment(token: &CreatedToken, name: &str, key: u8) -> Enrollment {
    let mut request = Enrollment {
        token: token.token.id,
        secret: token.secret.clone(),
        name: name.to_owned(),
        public_key: public_key(key),
        role: token.token.role,
        ..Enrollment::default()
    };
    request.proof.signature = sign(key, &request.signed_bytes());
    request
}

fn renewal(name: &str, key: u8, role: Role, report: Report) -> Request {
    let mut request = Renewal { name: name.to_owned(), role, report, ..Renewal::default() };
    request.proof.signature = sign(key, &request.signed_bytes());
    Request::Renew(request)
}

fn founding(saved: Option<Store>) -> Founding {
    Founding {
        datacenter: "dc1".to_owned(),
        authority: authority(1),
        name: "n1".to_owned(),
        public_key: public_key(FOUNDER),
        exec: false,
        management_token: Secret(MANAGEMENT.to_owned()),
        wall_clock: EPOCH,
        saved,
    }
}

fn secured(servers: u64) -> Config {
    let mut config = config(servers);
    config.acl.datacenter = Some(config.datacenter.clone());
    config.acl.by_default = DefaultPolicy::Deny;
    config.acl.refuses_openly = true;
    config.acl.enforced.version_8 = true;
    config.local.time_of_day = Some(EPOCH);
    config.enrolled_key = Some(public_key(FOUNDER));
    config
}

/// Starts the first of `servers` servers from a bootstrap file with `store`.
fn bootstrapped(servers: u64, store: Store) -> Driver {
    let mut files: BTreeMap<FileName, Vec<u8>> = BTreeMap::new();
    let ops = bootstrap::prepare(&mut files, store, 7, bootstrap::Options::default()).unwrap();
    let writes = ops.filter_map(|op| if let FileOp::Write { bytes, .. } = op { Some(bytes) } else { None });
    files.insert(bootstrap::FILE.to_owned(), writes.collect::<Vec<_>>().concat());

    let mut driver = Driver::start(secured(servers), recovery::recover(&mut files, None, usize::MAX).unwrap());
    driver.input(Input::Timeout);
    driver.wait_until(driver.now + Duration::from_secs(5));
    driver
}

fn founded(servers: u64) -> Driver {
    bootstrapped(servers, Store::founded(founding(None), &mut Rng::seeded(1)).unwrap().0)
}

fn answer(reply: Reply) -> Result<Answer, Refusal> {
    match reply {
        Ok(Response::Enrollment(answer)) => Ok(*answer),
        Err(Error::Enrollment(refusal)) => Err(refusal),
        other => panic!("not a reply about enrollment: {other:?}"),
    }
}

fn grant(reply: Reply) -> Result<Grant, Refusal> {
    answer(reply).map(|answer| if let Answer::Granted(grant) = answer { grant } else { panic!("{answer:?}") })
}

impl Driver {
    /// Makes a call with `token`, and waits for its reply.
    fn call_as(&mut self, token: &str, request: impl Into<api::Request>) -> Reply {
        let id = CallId(1 << 32);
        let call = Call { token: Some(token.to_owned()), ..Call::new(request) };
        self.input(Input::Call { id, call, is_audited: false });
        for _ in 0..100 {
            if let Some(reply) = self.reply(id) {
                return reply;
            }
            self.wait_until(self.now + Duration::from_secs(1));
        }
        panic!("the call was not answered")
    }

    fn join_token(&mut self, role: Role, uses: u32) -> CreatedToken {
        let spec = TokenSpec { role, uses, ttl: HOUR, exec: false };
        self.join_token_with(spec).unwrap()
    }

    fn join_token_with(&mut self, spec: TokenSpec) -> Result<CreatedToken, Refusal> {
        let created = answer(self.call_as(MANAGEMENT, Request::CreateToken(spec)))?;
        if let Answer::TokenCreated(token) = created { Ok(token) } else { panic!("{created:?}") }
    }

    fn enroll(&mut self, token: &CreatedToken, name: &str, key: u8) -> Result<Grant, Refusal> {
        grant(self.call_as("", Request::Enroll(enrollment(token, name, key))))
    }

    fn enroll_client(&mut self, name: &str, key: u8) -> Grant {
        let token = self.join_token(Role::Client, 1);
        self.enroll(&token, name, key).unwrap()
    }

    fn renew_client(&mut self, name: &str, key: u8) -> Result<Grant, Refusal> {
        grant(self.call_as("", renewal(name, key, Role::Client, report(&[1], 1, &[]))))
    }

    fn renew_founder(&mut self, report: Report) -> Grant {
        grant(self.call_as("", renewal("n1", FOUNDER, Role::Server, report))).unwrap()
    }

    fn rotate(&mut self, step: Step, generation: u64) -> Result<(), Refusal> {
        answer(self.call_as(MANAGEMENT, Request::Rotate(Rotation { step, generation, force: true }))).map(drop)
    }

    fn enrollment_state(&mut self) -> State {
        let state = answer(self.call_as(MANAGEMENT, Request::ReadState)).unwrap();
        if let Answer::State(state) = state { state } else { panic!("{state:?}") }
    }

    fn has_token(&self, secret: &Secret<String>) -> bool {
        self.agent.store.token(&secret.0).is_some()
    }

    /// Advances the clock in one step.
    fn skip(&mut self, time: Duration) {
        self.now = self.now + time;
        self.input(Input::Timeout);
    }
}

fn unknown(name: &str) -> Result<Grant, Refusal> {
    Err(Refusal::UnknownMachine(name.to_owned()))
}

#[test]
fn repeat_costs_no_use_but_needs_the_same_key_and_a_valid_token() {
    let mut server = founded(1);
    let token = server.join_token(Role::Client, 1);
    assert_eq!((token.token.pin, &token.servers[..]), (authority(1).fingerprint(), &[config(1).address][..]));

    let first = server.enroll(&token, "c1", 2).unwrap();
    assert_eq!((first.role, first.lifetime, first.includes_keys()), (Role::Client, LIFETIME, false));
    assert_eq!(server.enroll(&token, "C1", 2), Ok(first));
    assert_eq!(server.enroll(&token, "c1", 3), Err(Refusal::UsedUp));
    assert_eq!(server.enroll(&token, "c2", 2), Err(Refusal::UsedUp));

    server.skip(HOUR);
    assert_eq!(server.enroll(&token, "c1", 2), Err(Refusal::Expired));
    server.skip(HOUR * 24);
    assert_eq!(server.enroll(&token, "c1", 2), Err(Refusal::UnknownToken));
}

#[test]
fn last_use_goes_to_one_of_two_concurrent_machines() {
    let mut server = founded(1);
    let token = server.join_token(Role::Client, 1);
    let calls = [("c1", 2), ("c2", 3)].map(|(name, key)| server.submit(Request::Enroll(enrollment(&token, name, key))));
    server.settle();
    let refusals = calls.map(|id| grant(server.reply(id).unwrap()).err());
    assert_eq!(refusals, [None, Some(Refusal::UsedUp)]);
}

#[test]
fn refused_enrollments_write_nothing() {
    let mut server = founded(1);
    let token = server.join_token(Role::Client, 1);
    let server_token = server.join_token(Role::Server, 1);
    let deleted = server.join_token(Role::Client, 1);
    let delete = || Request::DeleteToken { id: deleted.token.id };
    assert_eq!(server.call_as(MANAGEMENT, delete()), Ok(Response::Done(true)));
    assert_eq!(answer(server.call_as(MANAGEMENT, delete())), Err(Refusal::NoSuchToken));

    let mistyped = CreatedToken { secret: Secret([0; 32]), ..token.clone() };
    let mut promoted = token.clone();
    promoted.token.role = Role::Server;
    let mut replayed = enrollment(&token, "c1", 2);
    replayed.proof.binding = [1; 32];
    let cases = [
        (enrollment(&deleted, "c1", 2), Refusal::UnknownToken),
        (enrollment(&mistyped, "c1", 2), Refusal::UnknownToken),
        (enrollment(&promoted, "c1", 2), Refusal::WrongRole { name: "c1".to_owned(), wants_server: true }),
        (enrollment(&token, "N1", 2), Refusal::NameOfServer("N1".to_owned())),
        (enrollment(&server_token, "N1", 2), Refusal::NameIsLive("N1".to_owned())),
        (Enrollment { public_key: public_key(3), ..enrollment(&token, "c1", 2) }, Refusal::BadProof),
        (replayed, Refusal::BadProof),
    ];

    let before = server.agent.store.index();
    for (request, refusal) in cases {
        assert_eq!(grant(server.call_as("", Request::Enroll(request))), Err(refusal));
    }
    for name in ["", "a\nb", &"a".repeat(129)] {
        assert!(matches!(server.enroll(&token, name, 2), Err(Refusal::Invalid(_))), "{name:?}");
    }
    assert_eq!(server.agent.store.index(), before);
}

#[test]
fn join_tokens_need_permission_and_have_limits() {
    let mut server = founded(1);
    let spec = TokenSpec { role: Role::Client, uses: 1, ttl: HOUR, exec: false };
    let agent_token = server.renew_founder(report(&[1], 1, &[1])).agent_token.0;
    let rotation = Rotation { step: Step::Begin(authority(2)), generation: 1, force: false };
    for request in [
        Request::CreateToken(spec),
        Request::ListTokens,
        Request::DeleteToken { id: Uuid::nil() },
        Request::ReadState,
        Request::Rotate(rotation),
        Request::DeleteMachine { name: "n1".to_owned() },
    ] {
        assert!(
            server.call_as(&agent_token, request.clone()).is_err_and(|it| it.is_permission_denied()),
            "{request:?}"
        );
    }
    for invalid in [TokenSpec { uses: 0, ..spec }, TokenSpec { ttl: HOUR * 9000, ..spec }] {
        assert!(matches!(server.join_token_with(invalid), Err(Refusal::Invalid(_))), "{invalid:?}");
    }

    for _ in 0..MAX_TOKENS {
        server.join_token(Role::Client, 1);
    }
    assert_eq!(server.join_token_with(spec), Err(Refusal::TooManyTokens(MAX_TOKENS)));
    server.skip(HOUR);
    let token = server.join_token(Role::Client, 1).token;
    assert_eq!(answer(server.call_as(MANAGEMENT, Request::ListTokens)), Ok(Answer::Tokens(vec![token])));
}

#[test]
fn cluster_without_an_authority_refuses_enrollment() {
    let mut server = Driver::lone();
    let spec = TokenSpec { role: Role::Client, uses: 1, ttl: HOUR, exec: false };
    assert_eq!(server.join_token_with(spec), Err(Refusal::NotEnabled));
    assert_eq!(server.renew_client("c1", 2), Err(Refusal::NotEnabled));
}

#[test]
fn join_secret_reaches_no_file_and_no_debug_output() {
    let mut server = founded(1);
    let token = server.join_token(Role::Client, 1);
    let grant = server.enroll(&token, "c1", 2).unwrap();

    let is_stored = |bytes: &[u8]| server.files.values().any(|file| memchr::memmem::find(file, bytes).is_some());
    assert!(is_stored(&token.secret.hash()) && !is_stored(&token.secret.0));
    let shown = format!("{token:?} {grant:?}");
    for secret in [format!("{:?}", token.secret.0), grant.agent_token.0, grant.dns_token.0] {
        assert!(!shown.contains(&secret), "{shown}");
    }
}

#[test]
fn tokens_of_a_machine_have_only_the_needed_permissions() {
    let mut server = founded(1);
    let token = server.join_token_with(TokenSpec { role: Role::Client, uses: 1, ttl: HOUR, exec: true }).unwrap();
    let runner = server.enroll(&token, "c1", 2).unwrap();
    let plain = server.enroll_client("c2", 3);
    let agent = &server.agent;
    let rights = |secret: &Secret<String>| {
        authorize::authority(&agent.cx.config, &agent.store, server.now, Some(&secret.0)).unwrap()
    };

    let result = b"_rexec/named/restart/1/c1/ack";
    let job = b"_rexec/named/restart/1/job";
    let runs = rights(&runner.agent_token);
    assert!(runs.may_write_node("c1") && !runs.may_write_node("c2") && runs.may_read_service("web"));
    assert!(runs.may_read_key(job) && runs.may_write_key(result));
    assert!(!runs.may_write_key(job) && !runs.may_write_key(b"_rexec/1/job"));
    assert!(!rights(&plain.agent_token).may_read_key(job));

    assert_eq!(runner.dns_token, plain.dns_token);
    let dns = rights(&plain.dns_token);
    assert!(dns.may_read_node("c1") && dns.may_read_service("web"));
    assert!(!dns.may_write_node("c1") && !dns.may_read_key(b"a"));
}

#[test]
fn renewal_needs_the_recorded_key_and_role_and_replaces_deleted_tokens() {
    let mut server = founded(1);
    let first = server.enroll_client("c1", 2);
    assert_eq!(server.renew_client("C1", 2).as_ref(), Ok(&first));
    assert_eq!(server.renew_client("c1", 3), unknown("c1"));
    assert_eq!(server.renew_client("c2", 2), unknown("c2"));

    let as_server = |name| renewal(name, 2, Role::Server, Report::default());
    assert_eq!(grant(server.call_as(MANAGEMENT, as_server("n1"))), unknown("n1"));
    let wrong_role = Refusal::WrongRole { name: "c1".to_owned(), wants_server: true };
    assert_eq!(grant(server.call_as(MANAGEMENT, as_server("c1"))), Err(wrong_role));

    for secret in [&first.agent_token, &first.dns_token] {
        server.call_as(MANAGEMENT, acl::Request::Destroy { id: secret.0.clone() }).unwrap();
    }
    let healed = server.renew_client("c1", 2).unwrap();
    assert!(server.has_token(&healed.agent_token) && server.has_token(&healed.dns_token));
    assert!(!server.has_token(&first.agent_token) && !server.has_token(&first.dns_token));
}

#[test]
fn replacement_of_an_absent_machine_shuts_out_its_old_key_and_token() {
    let mut server = founded(1);
    let old = server.enroll_client("c1", 2);
    let new = server.enroll_client("c1", 3);
    assert!(!server.has_token(&old.agent_token) && server.has_token(&new.agent_token));
    assert_eq!(server.renew_client("c1", 2), unknown("c1"));
}

#[test]
fn server_without_a_leader_grants_an_hour_to_known_machines_only() {
    let mut server = founded(3);
    let provisional = server.renew_founder(report(&[1], 1, &[1]));
    assert_eq!(provisional.lifetime, PROVISIONAL_LIFETIME);
    assert!(provisional.is_provisional && !provisional.includes_keys());
    for (name, key) in [("n1", 2), ("c1", 2)] {
        assert_eq!(server.call_as("", renewal(name, key, Role::Server, Report::default())), Err(Error::NoLeader));
    }
}

#[test]
fn absence_is_counted_on_the_monotonic_clock() {
    let mut server = founded(1);
    let absent = server.enroll_client("c1", 2);
    server.input(Input::TimeOfDay(EPOCH + HOUR * 24 * 365));
    // A suspension counts as one day.
    server.skip(HOUR * 24 * 365);
    for _ in 1..90 {
        server.renew_founder(report(&[1], 1, &[1]));
        server.skip(HOUR * 24);
    }
    assert!(server.has_token(&absent.agent_token));

    server.skip(HOUR);
    assert!(!server.has_token(&absent.agent_token));
    assert_eq!(server.renew_client("c1", 2), unknown("c1"));
    assert_eq!(server.enrollment_state().machines.len(), 1);
}

#[test]
fn pruning_deletes_a_machine_that_gossip_does_not_know() {
    let mut server = founded(1);
    let pruned = server.enroll_client("c1", 2);
    let force_leave = |prune| agent::Request::ForceLeave { node: "c1".to_owned(), prune };
    assert_eq!(server.call_as(MANAGEMENT, force_leave(false)), Ok(Response::Done(true)));
    assert!(server.call_as(&pruned.agent_token.0, force_leave(true)).is_err_and(|it| it.is_permission_denied()));
    assert!(server.has_token(&pruned.agent_token));

    assert_eq!(server.call_as(MANAGEMENT, force_leave(true)), Ok(Response::Done(true)));
    assert!(!server.has_token(&pruned.agent_token));
    assert_eq!(server.renew_client("c1", 2), unknown("c1"));
    assert!(server.call_as(MANAGEMENT, force_leave(true)).is_err_and(|it| it.to_string().contains("No node found")));
}

#[test]
fn enrolled_client_agent_asks_the_servers_to_prune_although_it_has_seen_no_tag() {
    let prune = |enrolled_key| {
        let mut client = Driver::new(Config { server: false, enrolled_key, ..config(0) });
        client.call_as("", agent::Request::ForceLeave { node: "c1".to_owned(), prune: true }).unwrap_err()
    };
    assert!(prune(None).to_string().contains("No node found"));
    assert_eq!(prune(Some(public_key(2))), Error::NoServers);
}

#[test]
fn live_member_without_a_record_enrolls_again_only_with_its_advertised_key() {
    let mut server = founded(1);
    assert_eq!(server.call_as(MANAGEMENT, Request::DeleteMachine { name: "n1".to_owned() }), Ok(Response::Done(true)));
    let token = server.join_token(Role::Server, 1);
    assert_eq!(server.enroll(&token, "n1", 2), Err(Refusal::NameIsLive("n1".to_owned())));
    assert!(server.enroll(&token, "n1", FOUNDER).unwrap().includes_keys());
}

#[test]
fn rotation_waits_for_live_machines_and_drops_what_missed_it() {
    let mut server = founded(1);
    let absent = server.enroll_client("c1", 2);
    let old_token = server.join_token(Role::Client, 1);
    let waiting = |obstacle: fn(String) -> Obstacle| Err(Refusal::waiting(vec![obstacle("n1".to_owned())]));

    assert_eq!(server.rotate(Step::Issue, 1), Err(Refusal::OutOfStep(1)));
    assert!(matches!(server.rotate(Step::Begin(authority(1)), 1), Err(Refusal::Invalid(_))));
    server.rotate(Step::Begin(authority(9)), 1).unwrap();
    assert_eq!(server.rotate(Step::Begin(authority(2)), 1), Err(Refusal::OutOfStep(2)));
    server.rotate(Step::Begin(authority(2)), 2).unwrap();

    assert_eq!(server.rotate(Step::Issue, 3), waiting(Obstacle::Behind));
    server.renew_founder(report(&[1, 2], 1, &[1]));
    assert_eq!(server.rotate(Step::Issue, 3), waiting(Obstacle::LacksKey));
    server.renew_founder(report(&[1, 2], 1, &[1, 2]));
    // This report was delayed.
    server.renew_founder(report(&[1], 1, &[1]));
    server.rotate(Step::Issue, 3).unwrap();

    let new_token = server.join_token(Role::Client, 1);
    assert_eq!(server.enrollment_state().endangered_tokens, std::slice::from_ref(&old_token.token));
    assert_eq!(server.rotate(Step::Retire, 4), waiting(Obstacle::Behind));
    server.renew_founder(report(&[1, 2], 2, &[1, 2]));
    // This report was delayed.
    server.renew_founder(report(&[1, 2], 1, &[1, 2]));
    server.rotate(Step::Retire, 4).unwrap();

    assert!(!server.has_token(&absent.agent_token));
    assert_eq!(server.enroll(&old_token, "c1", 2), Err(Refusal::UnknownToken));
    let authorities = server.enroll(&new_token, "c1", 2).unwrap().authorities;
    assert_eq!(authorities.trusted().collect::<Vec<_>>(), [&authority(2)]);
    assert_eq!(server.agent.membership.advertised_generation(), 5);

    assert_eq!(server.enrollment_state().obstacles, [Obstacle::Behind("n1".to_owned())]);
    server.renew_founder(report(&[2], 2, &[2]));
    assert_eq!(server.enrollment_state().obstacles, []);
}

#[test]
fn failed_and_unenrolled_members_are_obstacles_that_can_be_forced() {
    let mut server = founded(1);
    server.enroll_client("failed", 2);
    server.enroll_client("left", 3);
    server.rotate(Step::Begin(authority(2)), 1).unwrap();
    server.enroll_client("current", 4);

    let members = [
        ("failed", MemberStatus::Failed),
        ("left", MemberStatus::Left),
        ("current", MemberStatus::Failed),
        ("other", MemberStatus::Alive),
    ];
    let obstacles = server.agent.store.enrollment().unwrap().obstacles(members.into_iter());
    assert_eq!(obstacles, [Obstacle::Failed("failed".to_owned()), Obstacle::NotEnrolled("other".to_owned())]);
    assert!(obstacles.iter().all(Obstacle::can_be_forced));
}

#[test]
fn restore_keeps_the_running_machines_and_drops_join_tokens() {
    let mut server = founded(1);
    let stolen = server.enroll_client("c1", 2);
    let token = server.join_token(Role::Client, 2);
    let chunks: Vec<_> = Encoder::new(bytes::Bytes::new(), server.agent.store.clone(), 1 << 16).collect();

    server.call_as(MANAGEMENT, Request::DeleteMachine { name: "c1".to_owned() }).unwrap();
    server.call_as(MANAGEMENT, acl::Request::Destroy { id: stolen.dns_token.0.clone() }).unwrap();
    server.rotate(Step::Begin(authority(2)), 1).unwrap();
    let newer = server.enroll(&token, "c2", 3).unwrap();

    let finish = snapshot::Step::Finish { pieces: chunks.len().try_into().unwrap() };
    for step in (0..).zip(chunks).map(|(number, bytes)| snapshot::Step::Piece { number, bytes }).chain([finish]) {
        let restore = snapshot::Request::Restore { id: Uuid::from_u128(1), step };
        assert_eq!(server.call_as(MANAGEMENT, restore), Ok(Response::Done(true)));
    }

    assert!(!server.has_token(&stolen.agent_token) && !server.has_token(&stolen.dns_token));
    assert_eq!(server.renew_client("c1", 2), unknown("c1"));
    assert_eq!(server.renew_client("c2", 3), Ok(newer));
    assert_eq!(server.enroll(&token, "c3", 4), Err(Refusal::UnknownToken));
    assert_eq!(server.agent.store.sizes(), server.agent.store.recount_sizes());
}

#[test]
fn bootstrap_keeps_machines_and_founding_replaces_them() {
    let mut lost = founded(1);
    let client = lost.enroll_client("c1", 2);
    let token = lost.join_token(Role::Client, 1);
    let saved = lost.agent.store.clone();

    let mut rebuilt = bootstrapped(1, saved.clone());
    assert_eq!(rebuilt.renew_client("c1", 2).as_ref(), Ok(&client));
    assert_eq!(rebuilt.enroll(&token, "c2", 3), Err(Refusal::UnknownToken));

    let management_token = Secret(Uuid::from_u128(9).to_string());
    let replacement = Founding { authority: authority(2), management_token, ..founding(Some(saved)) };
    let (store, first) = Store::founded(replacement, &mut Rng::seeded(2)).unwrap();
    let mut replaced = bootstrapped(1, store);
    assert_eq!((first.authorities.generation, &first.authorities.current), (2, &authority(2)));
    assert!(replaced.has_token(&first.agent_token) && replaced.has_token(&first.dns_token));
    assert!(!replaced.has_token(&client.agent_token) && !replaced.has_token(&client.dns_token));
    assert_eq!(replaced.renew_client("c1", 2), unknown("c1"));
}

#[test]
fn snapshots_and_recorded_results_hold_enrollment() {
    let mut server = founded(1);
    server.skip(HOUR);
    server.rotate(Step::Begin(authority(2)), 1).unwrap();
    server.enroll_client("c1", 2);
    let granted = server.enroll_client("c2", 3);

    for chunk_bytes in [0, 1 << 16] {
        let mut decoder = Decoder::new();
        let mut chunks = Encoder::new(bytes::Bytes::new(), server.agent.store.clone(), chunk_bytes);
        chunks.try_for_each(|chunk| decoder.feed(&chunk)).unwrap();
        assert!(decoder.finish().unwrap().1 == server.agent.store);
    }
    for reply in [Ok(Answer::Granted(granted).into()), Err(Refusal::UsedUp.into())] {
        assert_eq!(layout::decode_reply(&layout::encode_reply(&reply)), Some(reply));
    }
}
