//! The facts that only the driver knows, and the conditions that follow from them.

use super::condition::{Condition, Kind, Level};
use crate::time::Duration;

/// The remaining validity below which a certificate causes a warning.
const WARNING_PERIOD: Duration = Duration::from_hours(30 * 24);

/// The remaining validity below which a long-lived certificate counts as failing.
const FAILING_PERIOD: Duration = Duration::from_hours(7 * 24);

/// The validity period of a certificate, in time since 1970. The period that ends first sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Validity {
    /// The expiry.
    pub not_after: Duration,
    not_before: Duration,
}

impl Validity {
    /// Creates a period.
    #[must_use]
    pub const fn new(not_before: Duration, not_after: Duration) -> Self {
        Self { not_after, not_before }
    }

    fn level(self, time_of_day: Duration) -> Option<Level> {
        let left = self.not_after.saturating_sub(time_of_day);
        // A short-lived certificate that is renewed on time must not degrade the cluster.
        let failing = FAILING_PERIOD.min(self.not_after.saturating_sub(self.not_before) / 10);
        (left <= WARNING_PERIOD).then_some(Level::failing_if(left <= failing))
    }
}

/// The capacity of the file system that holds the data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUsage {
    /// The total size.
    pub size_bytes: u64,
    /// The space that an unprivileged process may still use.
    pub free_bytes: u64,
    /// The total number of inodes, or 0 if the file system has no such limit.
    pub inodes: u64,
    /// The number of files that can still be created.
    pub free_inodes: u64,
}

impl DiskUsage {
    /// Returns whether fewer than 5 % of the inodes are free, and fewer than a thousand.
    fn lacks_inodes(self) -> bool {
        self.free_inodes < self.inodes.div_ceil(20).min(1000)
    }
}

/// The state of the parts of an agent that the driver owns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Inspection {
    /// The wall-clock time of the inspection.
    pub time_of_day: Duration,
    /// The validity of `cert_file` for connections between agents.
    pub certificate: Option<Validity>,
    /// The validity of the certificate for HTTPS, if that is a different one.
    pub https_certificate: Option<Validity>,
    /// The validity of the trusted CA.
    pub ca: Option<Validity>,
    /// Whether a peer refuses this agent's certificate.
    pub is_refused: bool,
    /// Whether this agent refuses a peer's certificate.
    pub refuses_peer: bool,
    /// A checksum of the certificate, the CAs and the `verify_*` settings, or `None` if the agent does not require TLS.
    /// After a change, the agent tries handshakes with its peers.
    pub tls_revision: Option<u64>,
    /// Whether the agent requires TLS, but trusts no CA that has issued its own certificate.
    pub distrusts_own: bool,
    /// The remaining validity of the `auto_encrypt` certificate, if the last request for a new one failed.
    pub unrenewed: Option<Duration>,
    /// The remaining validity of an enrolled agent's certificate, if its renewal is overdue and has failed.
    pub overdue: Option<Duration>,
    /// Whether the cluster has conclusively refused to renew this agent's credentials.
    pub must_enroll: bool,
    /// Whether this agent meets another CA at its servers' addresses, which an outage can explain too.
    pub meets_other_ca: bool,
    /// Whether this enrolled agent trusts two of its cluster's CAs, because a rotation is unfinished.
    pub is_rotating_ca: bool,
    /// Whether the audit log cannot be written.
    pub is_audit_failing: bool,
    /// Whether the audit log cannot be rotated.
    pub is_audit_rotation_failing: bool,
    /// The number of audit records that were dropped since the start.
    pub lost_audit_records: u64,
    /// The state of the data directory's file system, if it is known. A server fits its files into the free space.
    pub disk: Option<DiskUsage>,
}

impl Inspection {
    /// Returns the warning for a server that does not trust its own certificate. A client agent or a single server
    /// needs no such trust, because servers and client agents may have separate CAs.
    #[must_use]
    pub fn own_lockout(&self, has_other_servers: bool) -> Option<Condition> {
        (self.distrusts_own && has_other_servers).then(|| Condition::new(Level::Warning, Kind::Lockout))
    }

    /// Returns the problems that the inspection shows.
    #[must_use]
    pub fn conditions(&self) -> Vec<Condition> {
        let certificates = [
            (Kind::CertificateExpiry, self.certificate),
            (Kind::HttpsExpiry, self.https_certificate),
            (Kind::CaExpiry, self.ca),
        ];
        let expiring = certificates.into_iter().filter_map(|(kind, validity)| {
            let level = validity?.level(self.time_of_day)?;
            Some(Condition { level, kind, detail: validity?.not_after.as_secs().to_string() })
        });
        let others = [
            (self.is_refused, Level::Failing, Kind::CertificateRefused),
            (self.refuses_peer, Level::Failing, Kind::PeerRefused),
            (self.unrenewed.is_some(), Level::failing_if(self.unrenewed == Some(Duration::ZERO)), Kind::AutoEncrypt),
            (self.must_enroll, Level::Failing, Kind::EnrollAgain),
            (self.meets_other_ca, Level::Warning, Kind::EnrollAgain),
            (self.overdue.is_some(), Level::failing_if(self.overdue == Some(Duration::ZERO)), Kind::Renewal),
            (self.is_audit_failing, Level::Failing, Kind::Audit),
            (self.is_audit_rotation_failing, Level::Warning, Kind::AuditRotation),
            (self.lost_audit_records > 0, Level::Warning, Kind::AuditLoss),
            (self.disk.is_some_and(DiskUsage::lacks_inodes), Level::Warning, Kind::Inodes),
        ];
        let others = others.into_iter().filter(|(holds, ..)| *holds);
        expiring.chain(others.map(|(_, level, kind)| Condition::new(level, kind))).collect()
    }
}
