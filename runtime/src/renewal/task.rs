//! The task that renews a running agent's credentials and puts them into effect.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use lictor_core::api::enrollment::{self, PROVISIONAL_LIFETIME, Report, Role};
use lictor_core::api::{Call, Error, Response, agent};
use lictor_core::duration;
use lictor_core::enrollment::JoinToken;
use lictor_core::log_text::RATE_LIMITED;
use lictor_core::renewal::{
    self, Adoption, CLUSTER_FILE, Evidence, Held, LastRenewal, LiveServer, Offer, Outcome, Reach, Schedule, Symptoms,
};
use lictor_core::rng::Rng;
use tokio::time::{Instant, sleep, timeout};

use super::enroll::{Applicant, application, check_reenrollment};
use super::round::{Answer, Failure, Round};
use super::storage::{self, on_disk};
use crate::enrollment::{Target, exchange};
use crate::handle::Handle;
use crate::identity::{Credentials, Folder, Identity, delete};
use crate::random::random_seed;
use crate::tls::{ClusterAuthority, Holder, PeerTls};

/// The interval at which the task looks for symptoms. This is also the timeout of its calls to the agent.
const PERIOD: Duration = Duration::from_secs(1);

/// The interval at which the task checks that the servers know its tokens. The token cache answers most checks.
const TOKEN_PERIOD: Duration = Duration::from_secs(10);

/// The pause after a failure to store the servers' addresses.
const STORAGE_RETRY: Duration = Duration::from_secs(10);

/// How long a server with an expired certificate waits for an answer before it signs its own.
const STOPGAP_AFTER: Duration = Duration::from_secs(3);

/// How long renewals may fail without a warning. Failures are normal while the servers start.
const QUIET_FAILURE: Duration = Duration::from_secs(10);

/// The interval between warnings about failing renewals.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// A function that reads the agent's join token. It may block.
pub type JoinTokenSource = Arc<dyn Fn() -> Result<JoinToken, String> + Send + Sync>;

/// The parts of a running agent that a renewal needs.
pub struct Renewer {
    /// The identity to renew.
    pub identity: Arc<Identity>,
    /// The agent.
    pub agent: Handle,
    /// The TLS state for connections between agents.
    pub peers: PeerTls,
    /// The local address on which the agent accepts its peers.
    pub listening: SocketAddr,
    /// The IP addresses for the certificate.
    pub addresses: Vec<IpAddr>,
    /// The join token with which a refused agent enrolls again.
    pub join_token: Option<JoinTokenSource>,
    /// A function that rebuilds all TLS configurations from the identity's current credentials.
    pub install: Box<dyn Fn() -> Result<(), String> + Send + Sync>,
}

impl fmt::Debug for Renewer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Renewer").field("identity", &self.identity).finish_non_exhaustive()
    }
}

/// The task's state between renewals.
struct Progress {
    schedule: Schedule,
    rng: Rng,
    /// The credentials on disk. Only they are reported, because a rotation relies on them across a restart.
    stored: Arc<Credentials>,
    /// Whether this server lacked the key of a CA after the last renewal.
    lacks_ca_key: bool,
    /// The time at which the task has last enrolled the agent again.
    enrolled_at: Option<Instant>,
    /// The earliest time for the next warning, or `None` while renewals succeed.
    next_warning: Option<Instant>,
}

impl Renewer {
    /// Renews the credentials whenever that is due. Never returns.
    pub async fn run(self) {
        let clock = self.agent.clock();
        let stored = self.identity.credentials();
        let schedule = Schedule::new(clock.now(), stored.generation);
        let rng = Rng::seeded(random_seed());
        let mut progress =
            Progress { schedule, rng, stored, lacks_ca_key: false, enrolled_at: None, next_warning: None };
        let mut next_token_check = Instant::now() + TOKEN_PERIOD;
        let mut lacks_token = false;
        let mut next_address_check = Instant::now();
        loop {
            if next_address_check <= Instant::now()
                && let Err(why) = self.store_servers(&mut progress).await
            {
                tracing::warn!(target: RATE_LIMITED, "enrollment: cannot store the servers' addresses: {why}");
                next_address_check = Instant::now() + STORAGE_RETRY;
            }
            if next_token_check <= Instant::now() {
                lacks_token = self.lacks_token().await;
                next_token_check = Instant::now() + TOKEN_PERIOD;
            }
            let symptoms = Symptoms { lacks_token, lacks_ca_key: progress.lacks_ca_key, ..self.symptoms().await };
            progress.schedule.observe(clock.now(), &symptoms, &mut progress.rng);

            if progress.schedule.due() <= clock.now() {
                let result = self.renew(&mut progress).await;
                let outcome = self.conclude(result, &mut progress);
                progress.schedule.finish(clock.now(), outcome, &mut progress.rng);
                lacks_token = false;
            }
            sleep(progress.schedule.due().since(clock.now()).min(PERIOD)).await;
        }
    }

    /// Adds the addresses of new servers to the credentials. This needs no leader.
    async fn store_servers(&self, progress: &mut Progress) -> Result<(), String> {
        let live = self.agent.view().renewal_servers().to_vec();
        // The credentials in effect differ from the stored ones after a stopgap or a failed write.
        if let Some(next) = with_servers(&self.identity.credentials(), &live) {
            self.identity.replace(next).map_err(|error| error.to_string())?;
        }
        if let Some(next) = with_servers(&progress.stored, &live) {
            let storing = on_disk(self.identity.folder(), move |folder| folder.save(&next).map(|()| Arc::new(next)));
            progress.stored = storing.await?;
        }
        Ok(())
    }

    async fn call(&self, call: Call) -> Option<Result<Response, Error>> {
        timeout(PERIOD, self.agent.call(call)).await.ok().map(|completion| completion.reply)
    }

    async fn symptoms(&self) -> Symptoms {
        let held = self.held();
        let credentials = self.identity.credentials();
        let mut symptoms = Symptoms {
            is_rotating: credentials.is_server && credentials.authorities.len() > 1,
            is_overdue: renewal::is_overdue(held.time_left),
            is_refused: held.is_refused,
            is_cut_off: self.reach().is_cut_off(),
            ..Symptoms::default()
        };
        if let Some(Ok(Response::Enrollment(answer))) = self.call(Call::new(enrollment::Request::ReadLocal)).await
            && let enrollment::Answer::Local(local) = *answer
        {
            symptoms.generation = local.advertised;
            symptoms.members = local.members;
        }
        symptoms
    }

    fn held(&self) -> Held {
        let credentials = self.identity.credentials();
        Held {
            generation: credentials.generation,
            time_left: credentials.time_left(),
            is_refused: self.peers.rejections().concern_current_certificate(),
        }
    }

    fn reach(&self) -> Reach {
        let view = self.agent.view();
        Reach { live: view.live_servers(), voters: view.config().server.then(|| view.servers().voter_count()) }
    }

    async fn lacks_token(&self) -> bool {
        let credentials = self.identity.credentials();
        for secret in [&credentials.agent_token, &credentials.dns_token] {
            // This request needs no permission, so it fails only for an unknown token.
            let mut call = Call::new(agent::Request::Checks);
            call.token = Some(secret.clone());
            if self.call(call).await == Some(Err(Error::UnknownToken)) {
                return true;
            }
        }
        false
    }

    /// Asks the servers once, and applies the answer.
    async fn renew(&self, progress: &mut Progress) -> Result<Outcome, Failure> {
        let report = self.report(&progress.stored).await?;
        let suspects_keyring = progress.schedule.suspects_keyring(self.agent.clock().now());
        let round = self.round(report.clone(), suspects_keyring, &mut progress.rng).await;
        let mut asking = pin!(round.ask());
        let result = if let Ok(result) = timeout(STOPGAP_AFTER, &mut asking).await {
            result
        } else {
            self.sign_stopgap(None).await;
            asking.await
        };
        let answer = match result {
            Ok(answer) => answer,
            Err(failure) => {
                self.sign_stopgap(failure.evidence).await;
                self.enroll_again(failure, progress).await?
            }
        };

        self.apply(&answer, suspects_keyring, progress).await?;
        let Answer { issuance, server, .. } = answer;
        if !issuance.is_from_leader {
            tracing::debug!("enrollment: the server at {server} has answered without a leader");
            return Ok(Outcome::Provisional);
        }
        let valid = duration::format(issuance.lifetime);
        tracing::info!("enrollment: received a certificate from the server at {server}, valid for {valid}");
        let current = self.report(&progress.stored).await?;
        progress.lacks_ca_key = progress.stored.is_server && current.keys != current.trusted;
        Ok(Outcome::Confirmed {
            lifetime: issuance.lifetime,
            generation: issuance.generation,
            must_report: current != report,
        })
    }

    async fn report(&self, stored: &Credentials) -> Result<Report, String> {
        Ok(storage::report(stored, &on_disk(self.identity.folder(), Folder::ca_keys).await?))
    }

    async fn round(&self, report: Report, suspects_keyring: bool, rng: &mut Rng) -> Round<'_> {
        let members = match self.call(Call::new(agent::Request::Members { wan: false })).await {
            Some(Ok(Response::Members(members))) => members,
            _ => Vec::new(),
        };
        let view = self.agent.view();
        let config = view.config();
        let credentials = self.identity.credentials();
        let mut own = vec![self.listening, config.address];
        own.retain(|address| config.server && !address.ip().is_unspecified());
        own.dedup();
        let known = renewal::KnownServers {
            members: &members,
            stored: &credentials.servers,
            own: &own,
            is_cut_off: self.reach().is_cut_off(),
        };
        Round {
            identity: &self.identity,
            report,
            suggested: Vec::new(),
            others: known.addresses(config, rng),
            own: own.iter().map(ToString::to_string).collect(),
            source: Some(self.listening),
            addresses: &self.addresses,
            agent: Some(&self.agent),
            is_cut_off: suspects_keyring,
        }
    }

    /// Enrolls the agent with its join token. Returns the failure if it is no refusal, or if there is no join token.
    async fn enroll_again(&self, refusal: Failure, progress: &mut Progress) -> Result<Answer, Failure> {
        let (Some(evidence), Some(source)) = (refusal.evidence, self.join_token.clone()) else { return Err(refusal) };
        let failed = |why: String| Failure {
            evidence: Some(evidence),
            why: format!("{}. Enrolling with the join token has failed: {why}", refusal.why),
        };
        let token = on_disk(self.identity.folder(), move |_| Ok(source())).await?.map_err(failed)?;
        let credentials = self.identity.credentials();
        // A running server may receive log entries at any moment.
        let has_log = credentials.is_server;
        let since_last = progress.enrolled_at.map(|at| at.elapsed());
        check_reenrollment(&credentials, &token, evidence, has_log, since_last)
            .map_err(|why| failed(why.to_string()))?;
        if token.datacenter != credentials.datacenter || token.domain != credentials.domain {
            return Err(failed("the join token is for another datacenter or domain: restart the agent".to_owned()));
        }

        let wants_server = Some(credentials.is_server);
        let applicant = Applicant { name: &credentials.name, wants_server, addresses: self.addresses.clone() };
        let target = Target { source: Some(self.listening), ..Target::from_join_token(&token) };
        let issuance = exchange(&target, &application(self.identity.key(), &token, &applicant)).await;
        let issuance = issuance.map_err(|error| failed(error.to_string()))?;
        let trusted = issuance.authorities.clone();
        let clearing = on_disk(self.identity.folder(), move |folder| {
            storage::set_other_ca_keys_aside(folder, &trusted)?;
            delete(&folder.data_dir().join(CLUSTER_FILE))
        });
        clearing.await?;
        progress.enrolled_at = Some(Instant::now());
        tracing::info!("enrollment: enrolled again with the join token, because {}", refusal.why);
        let server = issuance.servers.first().map_or_default(ToString::to_string);
        Ok(Answer { issuance, server, is_own: false })
    }

    /// Puts an answer into effect, and then stores it. A full disk therefore does not let the certificate expire.
    async fn apply(&self, answer: &Answer, suspects_keyring: bool, progress: &mut Progress) -> Result<(), String> {
        let Answer { issuance, is_own, .. } = answer;
        let is_confirmed = issuance.is_from_leader;
        let offer = Offer { generation: issuance.generation, lifetime: issuance.lifetime, is_confirmed };
        let offered = storage::credentials(issuance)?;
        let before = self.identity.credentials();
        let next = adopt(&before, offered.clone(), Adoption::new(self.held(), offer));
        if next != *before {
            self.identity.replace(next.clone()).map_err(|error| error.to_string())?;
            (self.install)()?;
        }

        let is_cut_off = suspects_keyring && !is_own;
        let takes_keyrings = is_cut_off && self.reach().yields_to(offered.servers.len());
        let tokens = next.update(false);
        let keyrings = offered.update(takes_keyrings);
        self.agent.set_credentials(renewal::Update { lan: keyrings.lan, wan: keyrings.wan, ..tokens });
        if is_cut_off {
            let addresses = offered.gossip_addresses.iter().map(ToString::to_string).collect();
            // The agent logs a failure, and the next renewal tries again.
            self.call(Call::new(agent::Request::Join { addresses, wan: false })).await;
        }

        if next == *progress.stored {
            return Ok(());
        }
        let former = Arc::clone(&progress.stored);
        let keys = issuance.ca_keys.clone();
        let storing = on_disk(self.identity.folder(), move |folder| {
            if is_confirmed {
                storage::store_ca_keys(folder, &next, &keys, &former.authorities)?;
            }
            folder.save(&next).map(|()| Arc::new(next))
        });
        progress.stored = storing.await?;
        Ok(())
    }

    /// Lets a server sign a short-lived certificate for itself if it [needs one](Held::needs_stopgap). `evidence`
    /// is from the current round.
    async fn sign_stopgap(&self, evidence: Option<Evidence>) {
        let credentials = self.identity.credentials();
        let current = evidence.map_or(LastRenewal::Unconfirmed, LastRenewal::Refused);
        let is_allowed = self.identity.last_renewal().followed_by(current).allows_self_signing();
        if !credentials.is_server || !is_allowed || !self.held().needs_stopgap() {
            return;
        }
        let signing = async {
            let keys = on_disk(self.identity.folder(), Folder::ca_keys).await?;
            let key = keys.iter().find(|ca| Some(&ca.certificate) == credentials.authorities.first());
            let holder = Holder {
                name: &credentials.name,
                role: Role::Server,
                public_key: self.identity.key().public_key_raw(),
                datacenter: &credentials.datacenter,
                domain: &credentials.domain,
                addresses: &self.addresses,
            };
            let authority = ClusterAuthority::new(key.ok_or("this server does not hold the CA's key")?)?;
            let chain = authority.certify(&holder, PROVISIONAL_LIFETIME)?;
            let next = Credentials { chain, ..Credentials::clone(&credentials) };
            self.identity.replace(next).map_err(|error| error.to_string())?;
            (self.install)()
        };
        match signing.await {
            Ok(()) => tracing::info!(
                "enrollment: no leader has answered, so this server has signed a short-lived certificate"
            ),
            Err(why) => tracing::debug!("enrollment: cannot sign a short-lived certificate: {why}"),
        }
    }

    /// Publishes the result of a renewal for `lictor status`, and logs a lasting failure.
    fn conclude(&self, result: Result<Outcome, Failure>, progress: &mut Progress) -> Outcome {
        let (outcome, last, why) = match result {
            Ok(Outcome::Provisional) => {
                (Outcome::Provisional, LastRenewal::Unconfirmed, "no leader answers".to_owned())
            }
            Ok(outcome) => {
                self.identity.set_last_renewal(LastRenewal::Granted);
                progress.next_warning = None;
                return outcome;
            }
            Err(Failure { evidence: Some(evidence), why }) => {
                (evidence.outcome(progress.stored.is_server, self.held()), LastRenewal::Refused(evidence), why)
            }
            Err(Failure { why, .. }) => (Outcome::Failed, LastRenewal::Unconfirmed, why),
        };
        let before = self.identity.last_renewal();
        self.identity.set_last_renewal(before.followed_by(last));

        let now = Instant::now();
        let next_warning = progress.next_warning.get_or_insert(now + QUIET_FAILURE);
        let is_new_refusal = last.is_refusal() && before.followed_by(last) != before;
        if *next_warning > now && !is_new_refusal {
            tracing::debug!("enrollment: cannot renew the credentials: {why}");
            return outcome;
        }
        *next_warning = now + WARNING_INTERVAL;
        if last.is_refusal() {
            let alternative =
                if progress.stored.is_server { "" } else { ", or restart it with one in LICTOR_JOIN_TOKEN" };
            // A server's refusal ends with the remedy, which this line has already given.
            let why = why.replace(". It must enroll again, with a new join token", "");
            let remedy = format!("stop it and run `lictor enroll` with a new join token{alternative}");
            if last.is_conclusive_refusal() {
                tracing::error!("enrollment: this agent must enroll again: {remedy}. The renewal was refused: {why}");
            } else {
                tracing::warn!(
                    "enrollment: this agent must enroll again, unless its servers are only down: {remedy}. The renewal \
                     has failed: {why}"
                );
            }
        } else {
            tracing::warn!("enrollment: cannot renew the credentials, and will retry: {why}");
        }
        outcome
    }
}

/// Returns the credentials with the addresses of the `live` servers, or `None` if they already have them.
fn with_servers(held: &Credentials, live: &[LiveServer]) -> Option<Credentials> {
    let servers = renewal::updated_servers(live.iter().map(|server| server.address), &held.servers);
    let gossip = renewal::updated_servers(live.iter().map(|server| server.gossip_address), &held.gossip_addresses);
    (servers.is_some() || gossip.is_some()).then(|| Credentials {
        servers: servers.unwrap_or_else(|| held.servers.clone()),
        gossip_addresses: gossip.unwrap_or_else(|| held.gossip_addresses.clone()),
        ..held.clone()
    })
}

/// Combines the credentials that a machine holds with the adopted parts of those that a server offers.
fn adopt(held: &Credentials, offered: Credentials, adoption: Adoption) -> Credentials {
    let mut next = if adoption.tokens { offered.clone() } else { held.clone() };
    if adoption.certificate {
        next.chain = offered.chain;
    }
    if adoption.authorities {
        next.authorities = offered.authorities;
        next.generation = offered.generation;
    }
    // A former cluster's servers would count as known hosts with another CA.
    if next.authorities.iter().any(|authority| held.authorities.contains(authority)) {
        next.servers = renewal::remembered_servers(&next.servers, &held.servers);
    }
    next
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credentials(authorities: &[u8], host: u8) -> Credentials {
        Credentials {
            name: "c1".to_owned(),
            is_server: false,
            exec: false,
            datacenter: "dc1".to_owned(),
            primary_datacenter: "dc1".to_owned(),
            domain: "consul".to_owned(),
            chain: Vec::new(),
            authorities: authorities.iter().map(|byte| vec![*byte]).collect(),
            generation: 1,
            agent_token: String::new(),
            dns_token: String::new(),
            lan_keys: Vec::new(),
            wan_keys: Vec::new(),
            servers: vec![([10, 0, 0, host], 8300).into()],
            gossip_addresses: Vec::new(),
        }
    }

    #[test]
    fn former_servers_stay_only_within_one_cluster() {
        let held = credentials(&[1], 1);
        let servers = |offered| {
            let adoption = Adoption { certificate: true, authorities: true, tokens: true };
            adopt(&held, offered, adoption).servers.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(servers(credentials(&[2, 1], 2)), ["10.0.0.2:8300", "10.0.0.1:8300"]);
        assert_eq!(servers(credentials(&[2], 2)), ["10.0.0.2:8300"]);
    }
}
