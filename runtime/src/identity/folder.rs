//! Reads and writes the files of an identity.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lictor_core::api::enrollment::Fingerprint;
use lictor_core::enrollment::CaKey;
use lictor_tls::pem;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::pki_types::PrivateKeyDer;

use super::credentials::Credentials;
use crate::disk::{create_directories, parent, sync_name};
use crate::error::describe;
use crate::new_file::NewFile;
use crate::tls::{Error, generate_key};

const FOLDER: &str = "identity";
const KEY: &str = "key.pem";
const CREDENTIALS: &str = "credentials.json";

/// The subfolder for the keys of the CAs that an enrollment has replaced.
const FORMER: &str = "former";

/// The suffix of a file with a CA's key.
const CA_KEY: &str = "-key.pem";

/// The maximum size of `credentials.json` in bytes.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The folder `identity` in a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Folder(PathBuf);

impl Folder {
    /// Names the folder in `data_dir`. Neither needs to exist.
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        Self(data_dir.join(FOLDER))
    }

    /// Returns the folder's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }

    pub(crate) fn data_dir(&self) -> &Path {
        parent(&self.0)
    }

    /// Returns the path of the file with all trusted CAs.
    #[must_use]
    pub fn ca_file(&self) -> PathBuf {
        self.0.join("ca.pem")
    }

    pub(crate) fn key_file(&self) -> PathBuf {
        self.0.join(KEY)
    }

    /// Loads the machine's key, or durably creates the folder and the key.
    ///
    /// # Errors
    /// Fails if the key is damaged or cannot be written.
    pub fn open_key(&self) -> Result<KeyPair, Error> {
        let path = self.key_file();
        if path.exists() {
            return self.read_key();
        }
        let key = generate_key().map_err(|error| pem::content(&path, format!("cannot generate a key: {error}")))?;
        self.write(&path, &key.serialize_pem(), 0o600)?;
        Ok(key)
    }

    pub(super) fn read_key(&self) -> Result<KeyPair, Error> {
        let path = self.key_file();
        let key = match pem::private_key(&path) {
            Err(Error::Read { path, source }) if source.kind() != io::ErrorKind::NotFound => {
                return Err(Error::Read { path, source });
            }
            read => read.ok().and_then(|der| KeyPair::try_from(&der).ok()),
        };
        let key = key.filter(|key| key.algorithm() == &PKCS_ECDSA_P256_SHA256);
        key.ok_or_else(|| damaged(&path, "the machine's key is missing or damaged"))
    }

    /// Reads the credentials. Returns `None` if the machine has not enrolled.
    ///
    /// # Errors
    /// Fails if the file is unreadable or damaged.
    pub fn load(&self) -> Result<Option<Credentials>, Error> {
        let path = self.0.join(CREDENTIALS);
        match lictor_tls::read_file(&path, MAX_FILE_BYTES) {
            Ok(bytes) => Credentials::decode(&bytes).map(Some).map_err(|why| damaged(&path, &why)),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
            Err(source) => Err(Error::Read { path, source }),
        }
    }

    /// Replaces the credentials atomically, and derives `ca.pem` from them.
    ///
    /// # Errors
    /// Fails if a file cannot be written.
    pub fn save(&self, credentials: &Credentials) -> Result<(), Error> {
        let bundle: String = credentials.authorities.iter().map(|der| pem_block("CERTIFICATE", der)).collect();
        // An unchanged file keeps its time stamps, which other programs may watch.
        if !fs::read(self.ca_file()).is_ok_and(|found| found == bundle.as_bytes()) {
            self.write(&self.ca_file(), &bundle, 0o644)?;
        }
        self.write(&self.0.join(CREDENTIALS), &credentials.encode(), 0o600)
    }

    /// Returns the paths of a CA's certificate and of its key.
    #[must_use]
    pub fn ca_key_files(&self, certificate: &[u8]) -> (PathBuf, PathBuf) {
        let id = &Fingerprint::from_der(certificate).to_string()[..16];
        (self.0.join(format!("ca-{id}.pem")), self.0.join(format!("ca-{id}{CA_KEY}")))
    }

    /// Durably stores a CA's certificate and key, unless the folder has them.
    ///
    /// # Errors
    /// Fails if the key is malformed, or if a file cannot be written.
    pub fn save_ca_key(&self, ca: &CaKey) -> Result<(), Error> {
        let (certificate_file, key_file) = self.ca_key_files(&ca.certificate);
        if read_ca_key(&certificate_file, &key_file).is_ok_and(|found| found.certificate == ca.certificate) {
            return Ok(());
        }
        let label = match PrivateKeyDer::try_from(&ca.key[..]) {
            Ok(PrivateKeyDer::Pkcs1(_)) => "RSA PRIVATE KEY",
            Ok(PrivateKeyDer::Sec1(_)) => "EC PRIVATE KEY",
            Ok(_) => "PRIVATE KEY",
            Err(_) => return Err(pem::content(&key_file, "the CA's key is malformed")),
        };
        // The key goes last, because its file marks the pair as complete.
        self.write(&certificate_file, &pem_block("CERTIFICATE", &ca.certificate), 0o644)?;
        self.write(&key_file, &pem_block(label, &ca.key), 0o600)
    }

    /// Reads the keys of all CAs. Skips a damaged pair of files, which the next renewal replaces.
    ///
    /// # Errors
    /// Fails if the folder exists but cannot be listed.
    pub fn ca_keys(&self) -> Result<Vec<CaKey>, Error> {
        let unreadable = |source| Error::Read { path: self.0.clone(), source };
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(unreadable)?,
        };
        let mut keys = Vec::new();
        for entry in entries {
            let name = entry.map_err(unreadable)?.file_name();
            let Some(stem) = name.to_str().and_then(|name| name.strip_suffix(CA_KEY)) else { continue };
            let key_file = self.0.join(&name);
            let found = read_ca_key(&self.0.join(format!("{stem}.pem")), &key_file).ok();
            // The operator may have issued other certificates into this folder.
            keys.extend(found.filter(|ca| self.ca_key_files(&ca.certificate).1 == key_file));
        }
        keys.sort_by(|a, b| a.certificate.cmp(&b.certificate));
        Ok(keys)
    }

    /// Returns the time since a CA's key was stored, or zero if that is unknown.
    pub(crate) fn ca_key_age(&self, certificate: &[u8]) -> Duration {
        let modified = fs::metadata(self.ca_key_files(certificate).1).and_then(|file| file.modified());
        modified.ok().and_then(|time| time.elapsed().ok()).unwrap_or_default()
    }

    /// Durably deletes a CA's key and certificate, if the folder has them.
    ///
    /// # Errors
    /// Fails if a file cannot be deleted.
    pub fn delete_ca_key(&self, certificate: &[u8]) -> Result<(), Error> {
        let (certificate_file, key_file) = self.ca_key_files(certificate);
        delete(&key_file)?;
        delete(&certificate_file)
    }

    /// Durably moves a CA's key and certificate to the subfolder `former`.
    pub(crate) fn set_ca_key_aside(&self, ca: &CaKey) -> Result<(), Error> {
        Self(self.0.join(FORMER)).save_ca_key(ca)?;
        self.delete_ca_key(&ca.certificate)
    }

    fn write(&self, path: &Path, text: &str, mode: u32) -> Result<(), Error> {
        // A fixed name keeps crashes from leaving more and more copies of a secret.
        let draft = || NewFile::create_as(path.with_added_extension("new"), path, mode);
        let written = self.create().and_then(|()| draft()?.write(text));
        written.map_err(|error| pem::content(path, format!("cannot write the file: {}", describe(&error))))
    }

    fn create(&self) -> io::Result<()> {
        if self.0.is_dir() {
            return Ok(());
        }
        create_directories(self.data_dir())?;
        DirBuilder::new().mode(0o700).create(&self.0)?;
        sync_name(&self.0)
    }
}

/// Durably deletes a file, if it exists.
pub(crate) fn delete(path: &Path) -> Result<(), Error> {
    match fs::remove_file(path).and_then(|()| sync_name(path)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(pem::content(path, format!("cannot delete the file: {}", describe(&error))))
        }
        _ => Ok(()),
    }
}

/// Returns the error for a file from which the agent cannot recover by itself.
pub(super) fn damaged(path: &Path, why: &str) -> Error {
    pem::content(path, format!("{why}: restore the folder {FOLDER}, or delete it and enroll again"))
}

fn read_ca_key(certificate_file: &Path, key_file: &Path) -> Result<CaKey, Error> {
    let certificate = pem::certificates(certificate_file)?.swap_remove(0).to_vec();
    Ok(CaKey { certificate, key: pem::private_key(key_file)?.secret_der().to_vec() })
}

fn pem_block(label: &str, der: &[u8]) -> String {
    // 48 bytes fill a line of 64 characters.
    let lines: Vec<String> = der.chunks(48).map(|chunk| STANDARD.encode(chunk)).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use lictor_core::gossip::Key;

    use super::*;

    fn authority() -> CaKey {
        let made = rcgen::generate_simple_self_signed(["ca".to_owned()]).unwrap();
        CaKey { certificate: made.cert.der().to_vec(), key: made.signing_key.serialize_der() }
    }

    fn credentials() -> Credentials {
        Credentials {
            name: "s1".to_owned(),
            is_server: true,
            exec: false,
            datacenter: "dc1".to_owned(),
            primary_datacenter: "dc0".to_owned(),
            domain: "consul".to_owned(),
            chain: vec![authority().certificate],
            authorities: vec![authority().certificate, authority().certificate],
            generation: 3,
            agent_token: "hunter2".to_owned(),
            dns_token: "hunter3".to_owned(),
            lan_keys: vec![Key::new(&[1; 32]).unwrap(), Key::new(&[2; 16]).unwrap()],
            wan_keys: Vec::new(),
            servers: vec!["[::1]:8300".parse().unwrap()],
            gossip_addresses: vec!["10.0.0.1:8301".parse().unwrap()],
        }
    }

    #[test]
    fn identity_is_stored_for_its_owner_only() {
        let root = tempfile::tempdir().unwrap();
        let folder = Folder::new(&root.path().join("data"));
        assert_eq!(folder.load().unwrap(), None);
        assert_eq!(folder.open_key().unwrap().public_key_raw(), folder.open_key().unwrap().public_key_raw());

        let credentials = credentials();
        folder.save(&credentials).unwrap();
        assert_eq!(folder.load().unwrap().as_ref(), Some(&credentials));
        assert_eq!(pem::certificates(&folder.ca_file()).unwrap().len(), 2);
        assert!(!format!("{credentials:?}").contains("hunter"));
        let mode = |name: &str| fs::metadata(folder.path().join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!([".", KEY, CREDENTIALS].map(mode), [0o700, 0o600, 0o600]);
    }

    #[test]
    fn damaged_credentials_are_an_error_without_secrets() {
        let root = tempfile::tempdir().unwrap();
        let folder = Folder::new(root.path());
        folder.save(&credentials()).unwrap();
        let text = fs::read_to_string(folder.path().join(CREDENTIALS)).unwrap();
        for damaged in [&text[..text.len() / 2], &text.replace("\"lan_keys\"", "\"hunter\"")] {
            fs::write(folder.path().join(CREDENTIALS), damaged).unwrap();
            let error = folder.load().unwrap_err().to_string();
            assert!(error.contains("enroll again") && !error.contains("hunter"), "{error}");
        }
    }

    #[test]
    fn damaged_ca_key_is_skipped_and_replaced() {
        let root = tempfile::tempdir().unwrap();
        let folder = Folder::new(root.path());
        let ca = authority();
        folder.save_ca_key(&ca).unwrap();
        fs::write(folder.ca_key_files(&ca.certificate).1, "damaged").unwrap();
        assert!(folder.ca_keys().unwrap().is_empty());

        folder.save_ca_key(&ca).unwrap();
        assert_eq!(folder.ca_keys().unwrap()[0].key, ca.key);
        folder.delete_ca_key(&ca.certificate).unwrap();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
