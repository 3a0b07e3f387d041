//! Reads certificates and keys from PEM files. Tolerates a byte order mark, Windows line endings, indentation and text
//! between the blocks.

use std::path::Path;

use lictor_base::text_file::without_bom;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::Error;
use crate::read_file;

/// The maximum size of a PEM file, which is about 50 times the size of a typical system CA bundle.
const MAX_FILE_BYTES: u64 = 16 << 20;

/// Reads all certificates from a file, in order.
///
/// # Errors
///
/// Fails if the file is unreadable or corrupt, or contains no certificate.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let found = any_certificates(path)?;
    match found.is_empty() {
        true => Err(content(path, "the file contains no certificate in PEM format")),
        false => Ok(found),
    }
}

/// Reads the first private key from a file, in PKCS#8, PKCS#1 or SEC1 format.
///
/// # Errors
///
/// Fails if the file is unreadable or corrupt, contains no private key, or is protected by a passphrase.
pub fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, Error> {
    let text = read(path)?;
    if text.windows(9).any(|word| word == b"ENCRYPTED") {
        return Err(content(
            path,
            "the key is protected by a passphrase, which is not supported: save the key without a passphrase",
        ));
    }
    PrivateKeyDer::from_pem_slice(&text).map_err(|error| match error {
        pem::Error::NoItemsFound => content(path, "the file contains no private key in PEM format"),
        error => damaged(path, &error),
    })
}

/// Reads all certificates from a file, which need not contain any.
pub(crate) fn any_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    CertificateDer::pem_slice_iter(&read(path)?).collect::<Result<_, _>>().map_err(|error| damaged(path, &error))
}

/// Reads a file, removes any byte order mark and trims each line. Trimming is needed because the parser recognizes a
/// PEM block only at the start of a line.
fn read(path: &Path) -> Result<Vec<u8>, Error> {
    let text = read_file(path, MAX_FILE_BYTES).map_err(|source| Error::Read { path: path.to_owned(), source })?;
    let text = without_bom(&text);
    let lines: Vec<&[u8]> = text.split(|byte| matches!(byte, b'\n' | b'\r')).map(<[u8]>::trim_ascii).collect();
    Ok(lines.join(&b'\n'))
}

/// Returns the error for a file with unusable content.
pub fn content(path: &Path, why: impl Into<String>) -> Error {
    Error::Content { path: path.to_owned(), why: why.into() }
}

fn damaged(path: &Path, error: &pem::Error) -> Error {
    let why = match error {
        pem::Error::MissingSectionEnd { .. } => "the file is incomplete: a PEM block has no END line".to_owned(),
        pem::Error::IllegalSectionStart { .. } => "the file is corrupt: a BEGIN line is malformed".to_owned(),
        pem::Error::Base64Decode(_) => "the file is corrupt: a PEM block is not valid base64".to_owned(),
        other => format!("the file is corrupt: {other}"),
    };
    content(path, why)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn file(content: &[u8]) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), content).unwrap();
        file
    }

    fn certificate() -> (String, String) {
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        (made.cert.pem(), made.signing_key.serialize_pem())
    }

    #[test]
    fn bom_crlf_indentation_and_extra_text_are_tolerated() {
        let ((first, key), (second, _)) = (certificate(), certificate());
        let windows = format!("\u{feff}{first}").replace('\n', "\r\n");
        assert_eq!(certificates(file(windows.as_bytes()).path()).unwrap().len(), 1);
        let chain = format!("subject=CN = a\n\n{first}{second}");
        assert_eq!(certificates(file(chain.as_bytes()).path()).unwrap().len(), 2);
        let indented: String = first.lines().map(|line| format!("    {line} \n")).collect();
        assert_eq!(certificates(file(indented.as_bytes()).path()).unwrap().len(), 1);
        let both = file(format!("{first}{key}").as_bytes());
        assert_eq!(certificates(both.path()).unwrap().len(), 1);
        assert!(matches!(private_key(both.path()).unwrap(), PrivateKeyDer::Pkcs8(_)));
    }

    #[test]
    fn errors_name_the_file_and_the_cause() {
        let (certificate, key) = certificate();
        let cut = &certificate[..certificate.len() / 2];
        let garbled = certificate.replacen("MII", "?!?", 1);
        let cases = [
            (certificates(file(b"").path()).unwrap_err(), "no certificate"),
            (certificates(file(key.as_bytes()).path()).unwrap_err(), "no certificate"),
            (certificates(file(cut.as_bytes()).path()).unwrap_err(), "no END line"),
            (certificates(file(garbled.as_bytes()).path()).unwrap_err(), "not valid base64"),
            (private_key(file(certificate.as_bytes()).path()).unwrap_err(), "no private key"),
            (private_key(file(b"-----BEGIN ENCRYPTED PRIVATE KEY-----").path()).unwrap_err(), "passphrase"),
            (private_key(Path::new("/nosuch.pem")).unwrap_err(), "cannot read /nosuch.pem: no such file"),
        ];
        for (error, why) in cases {
            assert!(error.to_string().contains(why) && error.to_string().contains('/'), "{error}");
        }
    }
}
