//! Loads TLS certificates from [`Files`], and verifies them as Consul does.
//!
//! Applications use this crate through `lictor-client` or `lictor-runtime`. Only the items that those crates re-export
//! are stable.

mod authorities;
mod credentials;
mod error;
pub mod pem;
pub mod trust;
pub mod verifier;
mod whole_file;

use std::path::PathBuf;

pub use authorities::{CaPathWarning, adds_to_ca_file, nested_ca_files};
pub use credentials::{Credentials, provider, system_roots};
pub use error::{Error, describe, explain, is_certificate_refused, tls_cause};
pub use whole_file::{read_all, read_file};

/// The files and options from which credentials are loaded. All of them are optional.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// A file of trusted CA certificates.
    pub ca_file: Option<PathBuf>,
    /// A directory that contains files of trusted CA certificates, or one such file. Its subdirectories are read if its
    /// top level has no certificate. It is ignored beside `ca_file`.
    pub ca_path: Option<PathBuf>,
    /// The file with the certificate to present, followed by any intermediate certificates.
    pub cert_file: Option<PathBuf>,
    /// The file with the private key for `cert_file`.
    pub key_file: Option<PathBuf>,
    /// The minimum TLS version to accept.
    pub min_version: MinVersion,
}

/// The minimum TLS version that an agent accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MinVersion {
    /// TLS 1.2.
    #[default]
    Tls12,
    /// TLS 1.3.
    Tls13,
}
