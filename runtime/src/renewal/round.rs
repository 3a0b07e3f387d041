//! Asks the servers for a renewal, one after another.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use lictor_core::api::enrollment::{Fingerprint, Report};
use lictor_core::enrollment::Issuance;
use lictor_core::renewal::{Evidence, Held, Tally};

use super::storage::{fingerprints, role};
use crate::enrollment::{Application, Purpose, Target, exchange};
use crate::handle::Handle;
use crate::identity::Identity;

/// One attempt to renew.
pub(super) struct Round<'a> {
    pub(super) identity: &'a Identity,
    pub(super) report: Report,
    /// The addresses that only a join token names, which may be another cluster's. They come first.
    pub(super) suggested: Vec<String>,
    /// The addresses of other servers, in the order in which to ask them.
    pub(super) others: Vec<String>,
    /// The addresses of this server. It comes last, because it cannot give itself a missing key.
    pub(super) own: Vec<String>,
    pub(super) source: Option<SocketAddr>,
    /// The IP addresses for the certificate.
    pub(super) addresses: &'a [IpAddr],
    /// The agent, if it is running.
    pub(super) agent: Option<&'a Handle>,
    /// Whether the agent is cut off from gossip, and so may need a keyring.
    pub(super) is_cut_off: bool,
}

/// The best answer of a round.
pub(super) struct Answer {
    /// The answer, with the CA keys from all answers.
    pub(super) issuance: Issuance,
    pub(super) server: String,
    /// Whether this server has answered itself.
    pub(super) is_own: bool,
}

/// The reason why a round has brought nothing.
pub(super) struct Failure {
    /// The sign that the machine must enroll again, if there is one.
    pub(super) evidence: Option<Evidence>,
    pub(super) why: String,
}

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Self { evidence: None, why }
    }
}

/// The results of a round's exchanges that no leader has answered.
#[derive(Default)]
struct Findings<'a> {
    /// The other hosts that have proved a trusted CA.
    trusted_ca: BTreeSet<&'a str>,
    /// The known addresses that have presented another CA.
    other_ca: BTreeSet<&'a str>,
    has_other_ca_elsewhere: bool,
    /// The addresses that have failed, by reason.
    reasons: BTreeMap<String, BTreeSet<&'a str>>,
}

impl Findings<'_> {
    /// Explains why the round has failed. Conclusive evidence makes the other failures irrelevant.
    fn describe(&self, evidence: Option<Evidence>) -> String {
        let list = |servers: &BTreeSet<&str>| servers.iter().copied().collect::<Vec<_>>().join(", ");
        if evidence == Some(Evidence::MissedRotation) {
            return format!("this machine has missed a CA rotation, and does not trust {}", list(&self.other_ca));
        }
        let reasons: Vec<_> =
            self.reasons.iter().map(|(reason, servers)| format!("{}: {reason}", list(servers))).collect();
        if reasons.is_empty() { "no server is known: set retry_join".to_owned() } else { reasons.join("; ") }
    }
}

/// Returns the host in `host:port`. A server answers on two ports, and must count once.
fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

impl Round<'_> {
    /// Asks until a leader answers, or the machine [settles](Held::settles_for) for a provisional answer.
    ///
    /// A server goes on asking while it lacks the key of a CA.
    pub(super) async fn ask(&self) -> Result<Answer, Failure> {
        let credentials = self.identity.credentials();
        let application = Application {
            name: &credentials.name,
            key: self.identity.key(),
            addresses: self.addresses.to_vec(),
            purpose: Purpose::Renew { role: role(credentials.is_server), report: self.report.clone() },
        };
        let held = Held { generation: credentials.generation, time_left: credentials.time_left(), is_refused: false };
        let mut best: Option<Answer> = None;
        let mut provisional: Option<Answer> = None;
        let mut findings = Findings::default();
        for server in self.suggested.iter().chain(&self.others).chain(&self.own) {
            let is_own = self.own.contains(server);
            if provisional.as_ref().is_some_and(|answer| is_own || self.is_second_port(server, &answer.issuance)) {
                continue;
            }
            let target = Target {
                datacenter: credentials.datacenter.clone(),
                domain: credentials.domain.clone(),
                servers: vec![server.clone()],
                pins: fingerprints(&credentials),
                source: self.source,
            };
            match exchange(&target, &application).await {
                Ok(mut issuance) if issuance.is_from_leader => {
                    issuance.ca_keys.extend(best.take().into_iter().flat_map(|answer| answer.issuance.ca_keys));
                    let is_complete = !credentials.is_server || self.has_all_keys(&issuance);
                    best = Some(Answer { issuance, server: server.clone(), is_own });
                    if is_complete {
                        break;
                    }
                }
                Ok(_) if best.is_some() || (is_own && self.doubts_own_store(&findings)) => break,
                Ok(issuance) => {
                    let answer = Answer { issuance, server: server.clone(), is_own };
                    if is_own || held.settles_for(answer.issuance.generation, self.is_cut_off) {
                        return Ok(answer);
                    }
                    findings.trusted_ca.insert(host(server));
                    provisional.get_or_insert(answer);
                }
                Err(error) if error.is_unknown_machine() => {
                    return Err(Failure { evidence: Some(Evidence::UnknownMachine), why: error.to_string() });
                }
                Err(error) => {
                    if error.is_other_cluster() && self.suggested.contains(server) {
                        findings.has_other_ca_elsewhere = true;
                    } else if error.is_other_cluster() {
                        findings.other_ca.insert(server);
                    } else if !is_own && error.has_verified_server() {
                        findings.trusted_ca.insert(host(server));
                    }
                    let text = error.to_string();
                    let reason = text.strip_prefix(&format!("{server}: ")).unwrap_or(&text);
                    findings.reasons.entry(reason.to_owned()).or_default().insert(server);
                }
            }
        }

        let evidence = self.evidence(&findings);
        let answer = best.or_else(|| provisional.filter(|_| evidence.is_none()));
        answer.ok_or_else(|| Failure { evidence, why: findings.describe(evidence) })
    }

    /// Returns whether this server must ignore its own provisional grant. A server that was pruned or has missed a
    /// rotation still finds itself in its outdated store.
    fn doubts_own_store(&self, findings: &Findings<'_>) -> bool {
        self.evidence(findings).is_some() || !self.identity.last_renewal().allows_self_signing()
    }

    fn evidence(&self, findings: &Findings<'_>) -> Option<Evidence> {
        // A first renewal begins before gossip has found the servers, so the generation is read late.
        let advertised =
            self.agent.and_then(|agent| agent.view().renewal_servers().iter().map(|server| server.generation).max());
        let tally = Tally {
            known: self.others.iter().map(|server| host(server)).collect::<BTreeSet<_>>().len(),
            trusted_ca: findings.trusted_ca.len(),
            other_ca: findings.other_ca.iter().copied().map(host).collect::<BTreeSet<_>>().len(),
            has_other_ca_elsewhere: findings.has_other_ca_elsewhere,
            generations_behind: advertised.unwrap_or(0).saturating_sub(self.identity.credentials().generation),
        };
        tally.evidence()
    }

    /// Returns whether `address` is the gossip address of a server that this round asks at its server port.
    fn is_second_port(&self, address: &str, issuance: &Issuance) -> bool {
        let mut servers = issuance.servers.iter().zip(&issuance.gossip_addresses);
        servers.any(|(server, gossip)| {
            gossip != server && gossip.to_string() == address && self.others.contains(&server.to_string())
        })
    }

    fn has_all_keys(&self, issuance: &Issuance) -> bool {
        issuance.authorities.iter().all(|certificate| {
            self.report.keys.contains(&Fingerprint::from_der(certificate))
                || issuance.ca_keys.iter().any(|ca| ca.certificate == *certificate)
        })
    }
}
