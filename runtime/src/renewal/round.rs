//! Asks the servers for a renewal, one after another.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use lictor_core::api::enrollment::{Fingerprint, Report};
use lictor_core::enrollment::Issuance;
use lictor_core::renewal::Evidence;

use super::storage::{fingerprints, role};
use crate::enrollment::{Application, Purpose, Target, exchange};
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

impl Round<'_> {
    /// Asks until a server answers. A server goes on asking while it lacks the key of a CA.
    pub(super) async fn ask(&self) -> Result<Answer, Failure> {
        let credentials = self.identity.credentials();
        let application = Application {
            name: &credentials.name,
            key: self.identity.key(),
            addresses: self.addresses.to_vec(),
            purpose: Purpose::Renew { role: role(credentials.is_server), report: self.report.clone() },
        };
        let mut best: Option<Answer> = None;
        let mut reasons: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
        let mut other_ca = None;
        let mut has_met_own_ca = false;
        for server in self.suggested.iter().chain(&self.others).chain(&self.own) {
            let is_own = self.own.contains(server);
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
                // A server that has missed a rotation still finds itself in its own outdated store.
                Ok(_) if best.is_some() || (is_own && other_ca.is_some() && !has_met_own_ca) => break,
                // Each further server would wait for the leader too.
                Ok(issuance) => return Ok(Answer { issuance, server: server.clone(), is_own }),
                Err(error) if error.is_unknown_machine() => {
                    return Err(Failure { evidence: Some(Evidence::UnknownMachine), why: error.to_string() });
                }
                Err(error) => {
                    if error.is_other_cluster() {
                        // Known addresses come later, so their evidence prevails.
                        let is_known = !self.suggested.contains(server);
                        other_ca = Some(if is_known { Evidence::OtherCa } else { Evidence::OtherCaElsewhere });
                    }
                    has_met_own_ca |= !is_own && error.has_verified_server();
                    let text = error.to_string();
                    let reason = text.strip_prefix(&format!("{server}: ")).unwrap_or(&text);
                    reasons.entry(reason.to_owned()).or_default().insert(server);
                }
            }
        }

        let describe = |(reason, servers): (String, BTreeSet<&str>)| {
            format!("{}: {reason}", servers.into_iter().collect::<Vec<_>>().join(", "))
        };
        let reasons: Vec<String> = reasons.into_iter().map(describe).collect();
        let why = if reasons.is_empty() { "no server is known: set retry_join".to_owned() } else { reasons.join("; ") };
        best.ok_or(Failure { evidence: other_ca.filter(|_| !has_met_own_ca), why })
    }

    fn has_all_keys(&self, issuance: &Issuance) -> bool {
        issuance.authorities.iter().all(|certificate| {
            self.report.keys.contains(&Fingerprint::from_der(certificate))
                || issuance.ca_keys.iter().any(|ca| ca.certificate == *certificate)
        })
    }
}
