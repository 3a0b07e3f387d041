//! Signs form requests with AWS Signature Version 4.

use std::time::SystemTime;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::{digest, hmac};
use url::Url;

use super::credentials::Credentials;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// The characters that are escaped in a canonical path. AWS escapes the already escaped path a second time.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// The place and time for which a signature is valid.
pub(super) struct Scope<'a> {
    pub(super) region: &'a str,
    pub(super) service: &'a str,
    pub(super) time: SystemTime,
}

/// Returns the headers of a POST request with the body `form`. The URL must have no query string.
pub(super) fn signed_headers(
    url: &Url,
    form: &str,
    credentials: &Credentials,
    scope: &Scope<'_>,
) -> Vec<(&'static str, String)> {
    let time = humantime::format_rfc3339_seconds(scope.time).to_string().replace(['-', ':'], "");

    // The canonical request lists the headers in alphabetical order.
    let mut headers = vec![
        ("Content-Type", "application/x-www-form-urlencoded".to_owned()),
        ("Host", url.authority().to_owned()),
        ("X-Amz-Date", time.clone()),
    ];
    headers.extend(credentials.session_token.clone().map(|token| ("X-Amz-Security-Token", token)));
    let names = headers.iter().map(|(name, _)| name.to_lowercase()).collect::<Vec<_>>().join(";");
    let lines: String = headers.iter().map(|(name, value)| format!("{}:{value}\n", name.to_lowercase())).collect();
    let path = utf8_percent_encode(url.path(), ESCAPED);
    let canonical = format!("POST\n{path}\n\n{lines}\n{names}\n{}", sha256(form));

    let parts = [&time[..8], scope.region, scope.service, "aws4_request"];
    let key = parts.iter().fold(format!("AWS4{}", credentials.secret_key).into_bytes(), |key, part| sign(&key, part));
    let scope = parts.join("/");
    let signature = hex(&sign(&key, &format!("{ALGORITHM}\n{time}\n{scope}\n{}", sha256(&canonical))));

    let key_id = &credentials.key_id;
    let authorization =
        format!("{ALGORITHM} Credential={key_id}/{scope}, SignedHeaders={names}, Signature={signature}");
    headers.push(("Authorization", authorization));
    headers
}

fn sign(key: &[u8], text: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes()).as_ref().to_vec()
}

fn sha256(text: &str) -> String {
    hex(digest::digest(&digest::SHA256, text.as_bytes()).as_ref())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn form_has_the_signature_from_the_aws_test_suite() {
        let key =
            Credentials::new(Some("AKIDEXAMPLE"), Some("wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY"), None).unwrap();
        let time = humantime::parse_rfc3339("2015-08-30T12:36:00Z").unwrap();
        let scope = Scope { region: "us-east-1", service: "service", time };
        let headers = signed_headers(&"https://example.amazonaws.com".parse().unwrap(), "Param1=value1", &key, &scope);
        assert_eq!(
            headers.last().unwrap().1,
            "AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/20150830/us-east-1/service/aws4_request, \
             SignedHeaders=content-type;host;x-amz-date, \
             Signature=ff11897932ad3f4e8b18135d722051e5ac45fc38421b1da7b9d196a0fe09473a"
        );
    }
}
