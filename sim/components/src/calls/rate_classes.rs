//! Checks that denied and anonymous requests cannot use up the rates of valid clients.

use lictor_core::api::acl::{self, NewToken};
use lictor_core::api::rate_limit::{Rate, RateLimits};
use lictor_core::api::txn::Verb;
use lictor_core::api::{Call, Error, Request, catalog};
use lictor_core::config::DefaultPolicy;
use lictor_core::rng::Rng;

use crate::harness::CheckOutcome;
use crate::harness::cluster::{Cluster, Shape, millis};
use crate::harness::requests::{get, op, put, registration, stale, transaction};

const BURST: u32 = 3;

/// The number of rounds. Each round lasts as long as a bucket needs to gain one token.
const ROUNDS: u32 = 8;

/// The requests with which a client tries to use up a rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flood {
    NoToken,
    UnknownToken,
    EverNewTokens,
    ForbiddenKey,
    ForbiddenTransaction,
    /// A denial that a client agent cannot foresee.
    ForbiddenRegistration,
    AllowedWithoutToken,
}

const FLOODS: [Flood; 7] = [
    Flood::NoToken,
    Flood::UnknownToken,
    Flood::EverNewTokens,
    Flood::ForbiddenKey,
    Flood::ForbiddenTransaction,
    Flood::ForbiddenRegistration,
    Flood::AllowedWithoutToken,
];

/// The agent under test, and the kind of requests that it limits.
#[derive(Clone, Copy, Debug)]
struct Subject {
    host: usize,
    is_write: bool,
}

impl Subject {
    fn access(self, key: &str) -> Request {
        if self.is_write { put(key, 1) } else { get(key, stale()) }
    }

    /// Sends a request, and returns whether the rate limit has admitted it.
    fn admits(self, cluster: &mut Cluster, token: &str, request: Request) -> Result<bool, String> {
        let token = (!token.is_empty()).then(|| token.to_owned());
        let id = cluster.send(self.host, Call { token, ..Call::new(request) });
        Ok(!matches!(cluster.wait(id)?.1, Err(Error::Busy { .. })))
    }

    /// Sends twenty requests of a flood, and returns how many were admitted.
    fn flood(self, cluster: &mut Cluster, flood: Flood, round: u32) -> Result<u32, String> {
        let mut admitted = 0;
        for number in 0..20 {
            let new_token = format!("guess-{round}-{number}");
            let verb = if self.is_write { Verb::Set } else { Verb::Get };
            let (token, request) = match flood {
                Flood::NoToken => ("", self.access("secret")),
                Flood::UnknownToken => ("guess", self.access("app/k")),
                Flood::EverNewTokens => (new_token.as_str(), self.access("app/k")),
                Flood::ForbiddenKey => ("app", self.access("secret")),
                Flood::ForbiddenTransaction => ("app", transaction([op(verb, "secret", 0)])),
                Flood::ForbiddenRegistration => {
                    ("app", catalog::Request::Register(registration("external", "192.0.2.1", "web")).into())
                }
                Flood::AllowedWithoutToken => ("", self.access("open/k")),
            };
            admitted += u32::from(self.admits(cluster, token, request)?);
        }
        Ok(admitted)
    }
}

/// Starts a server and a client agent. The token `app` may write `app/`, and anybody may write `open/`.
fn start(rng: &mut Rng) -> Result<Cluster, String> {
    let mut cluster = Cluster::start(rng, Shape::of(1, 1), |config| {
        config.acl.datacenter = Some("dc1".to_owned());
        config.acl.master_token = Some("root".to_owned());
        config.acl.by_default = DefaultPolicy::Deny;
        config.acl.enforced.version_8 = true;
        config.acl.refuses_openly = true;
    })?;

    for (id, prefix) in [("app", "app/"), (acl::ANONYMOUS, "open/")] {
        let rules = format!("key \"{prefix}\" {{ policy = \"write\" }}");
        let token = NewToken { id: id.to_owned(), kind: "client".to_owned(), rules, ..NewToken::default() };
        cluster.must(0, acl::Request::Set(token))?;
    }
    Ok(cluster)
}

/// Floods the rate of a server or a client agent, while other clients stay within that rate.
pub(super) fn floods(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = start(rng)?;
    let subject = Subject { host: cluster.any_host(rng), is_write: !rng.one_in(3) };

    let rate = Some(Rate::new(2.0, BURST));
    let mut limits = RateLimits::default();
    limits.client = rate;
    limits.reads = rate;
    limits.writes = rate;
    cluster.set_rates(if rng.one_in(2) { 0 } else { subject.host }, limits)?;

    for flood in FLOODS {
        let what = format!("the flood {flood:?} at {subject:?}");
        let mut admitted = 0;
        for round in 0..ROUNDS {
            cluster.run(millis(500));
            admitted += subject.flood(&mut cluster, flood, round)?;

            let is_admitted = subject.admits(&mut cluster, "app", subject.access("app/k"))?;
            require!(is_admitted, "rate/valid-clients", "a valid request was rejected during {what}");
            // A client agent cannot tell allowed requests without a token from denied ones to the same endpoint.
            let is_indistinct = flood == Flood::NoToken && subject.host == 1;
            if flood != Flood::AllowedWithoutToken && !is_indistinct {
                let is_admitted = subject.admits(&mut cluster, "", subject.access("open/k"))?;
                require!(is_admitted, "rate/anonymous-clients", "an allowed request was rejected during {what}");
            }
        }

        // A flood may have two allowances: before and after its token is resolved.
        let expected = ROUNDS - 1..=2 * (BURST + ROUNDS);
        require!(expected.contains(&admitted), "rate/flood-is-bounded", "{admitted} requests of {what} were admitted");
        cluster.run(millis(2_000));
    }

    let mut admitted = 0;
    for _ in 0..20 {
        admitted += u32::from(subject.admits(&mut cluster, "app", subject.access("app/k"))?);
    }
    same!("rate/token-bucket", admitted, BURST, "the number of valid requests admitted at once at {subject:?}");
    Ok(())
}
