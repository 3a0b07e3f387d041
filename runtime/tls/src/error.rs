//! Defines the errors from loading TLS files, and explains TLS connection failures for operators.

use std::error::Error as StdError;
use std::io;
use std::path::PathBuf;

use rustls::{AlertDescription, CertificateError};

/// An error from loading certificates or keys.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file or directory could not be read.
    #[error("cannot read {}: {}", path.display(), describe(source))]
    Read {
        /// The path that could not be read.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A file does not have the expected content.
    #[error("{}: {why}", path.display())]
    Content {
        /// The path of the invalid file or directory.
        path: PathBuf,
        /// A description of the problem.
        why: String,
    },
    /// An option is set, but another option that it requires is missing.
    #[error("{0}")]
    Incomplete(String),
}

/// Formats an I/O error for use inside a sentence, with a lowercase first letter and without the error number.
#[must_use]
pub fn describe(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error ").next().unwrap_or_default();
    let mut letters = text.chars();
    letters.next().map_or_else(String::new, |first| first.to_lowercase().chain(letters).collect())
}

/// Returns an explanation of a TLS failure, to be embedded in a longer message. Returns `None` if `error` was not
/// caused by TLS.
#[must_use]
pub fn explain(error: &(dyn StdError + 'static)) -> Option<String> {
    tls_cause(error).map(describe_tls)
}

/// Returns whether the peer has refused our certificate, or demands one. The peer has then read no request.
#[must_use]
pub fn is_certificate_refused(error: &(dyn StdError + 'static)) -> bool {
    use AlertDescription::{
        BadCertificate, CertificateExpired, CertificateRequired, CertificateUnknown, UnknownCA, UnsupportedCertificate,
    };
    let Some(rustls::Error::AlertReceived(alert)) = tls_cause(error) else { return false };
    [BadCertificate, CertificateExpired, CertificateRequired, CertificateUnknown, UnknownCA, UnsupportedCertificate]
        .contains(alert)
}

/// Returns the TLS error among the causes of `error`.
#[must_use]
pub fn tls_cause<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a rustls::Error> {
    let mut cause = Some(error);
    while let Some(error) = cause {
        if let Some(tls) = error.downcast_ref::<rustls::Error>() {
            return Some(tls);
        }
        // `io::Error::source` skips the wrapped error and returns that error's source, so unwrap it explicitly.
        let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        cause = inner.map(|inner| inner as &(dyn StdError + 'static)).or_else(|| error.source());
    }
    None
}

fn describe_tls(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(why) => describe_certificate(why),
        rustls::Error::NoCertificatesPresented => "the peer did not present a certificate".to_owned(),
        rustls::Error::InvalidMessage(_) => "the peer does not use TLS on this port".to_owned(),
        rustls::Error::PeerIncompatible(why) => {
            format!("no TLS version or algorithm is supported by both sides: {why:?}")
        }
        rustls::Error::AlertReceived(alert) => describe_alert(*alert),
        other => other.to_string(),
    }
}

fn describe_certificate(error: &CertificateError) -> String {
    match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "the certificate has expired".to_owned(),
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "the certificate is not valid yet: check the clocks on both machines".to_owned()
        }
        CertificateError::UnknownIssuer => "the certificate is signed by an unknown authority".to_owned(),
        CertificateError::BadSignature => "the certificate has an invalid signature".to_owned(),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "the certificate's extended key usage does not allow its use on this side of the connection".to_owned()
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let names = if presented.is_empty() { "no name".to_owned() } else { presented.join(", ") };
            format!("the certificate is valid for {}, not for {}", plain_names(&names), expected.to_str())
        }
        other if super::trust::is_name_forbidden(other) => {
            "the certificate has a name that the name constraints of its CA forbid".to_owned()
        }
        other => super::trust::description(other).unwrap_or_else(|| format!("the certificate is invalid: {other}")),
    }
}

/// Strips the debug notation from a list of names, turning `DnsName("localhost")` into `localhost`.
fn plain_names(names: &str) -> String {
    names.replace("DnsName(\"", "").replace("IpAddress(", "").replace("\")", "").replace(')', "")
}

/// Explains a TLS alert that the peer sent when it refused the connection.
fn describe_alert(alert: AlertDescription) -> String {
    let reason = match alert {
        AlertDescription::CertificateRequired => "it requires a client certificate",
        // TLS uses the same alert for a certificate that has expired and for one that is not valid yet.
        AlertDescription::CertificateExpired => "our certificate has expired or is not valid yet",
        AlertDescription::UnknownCA => "it does not trust the CA that signed our certificate",
        // Consul also sends this alert to a client that has no certificate.
        AlertDescription::BadCertificate => "it does not accept our certificate, or we presented none",
        AlertDescription::UnsupportedCertificate | AlertDescription::CertificateUnknown => {
            "it does not accept our certificate"
        }
        AlertDescription::ProtocolVersion => "it does not support TLS 1.2 or 1.3",
        AlertDescription::HandshakeFailure => {
            "it requires a client certificate, or it has no algorithm in common with Lictor (which supports TLS 1.2 \
             and 1.3, ECDHE with X25519, P-256 or P-384, and AES-GCM or ChaCha20)"
        }
        other => return format!("the peer refused the connection: {other:?}"),
    };
    format!("the peer refused the connection: {reason}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapped_tls_errors_are_explained() {
        let expired = || rustls::Error::InvalidCertificate(CertificateError::Expired);
        let wrapped = io::Error::new(io::ErrorKind::InvalidData, expired());
        assert_eq!(explain(&wrapped).as_deref(), Some("the certificate has expired"));
        assert_eq!(explain(&io::Error::other(wrapped)).as_deref(), Some("the certificate has expired"));
        assert_eq!(explain(&io::Error::from(io::ErrorKind::BrokenPipe)), None);
    }
}
