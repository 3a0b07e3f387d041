//! Chooses the URLs of EC2 and of the metadata services. Nothing here uses the network.

use std::collections::BTreeMap;

use lictor_core::discovery::CloudEntry;
use url::{Host, Url};

/// The credential services of ECS and EKS, which have no TLS.
const CONTAINER_HOSTS: [&str; 3] = ["169.254.170.2", "169.254.170.23", "[fd00:ec2::23]"];

/// The domains of the AWS partitions outside `amazonaws.com`, by the prefix of their regions.
const PARTITIONS: [(&str, &str); 4] =
    [("cn-", "amazonaws.com.cn"), ("eusc-", "amazonaws.eu"), ("us-iso-", "c2s.ic.gov"), ("us-isob-", "sc2s.sgov.gov")];

/// A set of environment variables.
#[derive(Default)]
pub(super) struct Environment(BTreeMap<String, String>);

impl Environment {
    pub(super) fn from_process() -> Self {
        let variables = std::env::vars_os();
        Self(variables.filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok())).collect())
    }

    #[cfg(test)]
    pub(super) fn new(variables: &[(&str, &str)]) -> Self {
        Self(variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect())
    }

    /// Returns a variable's value. An empty value counts as absent.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
    }

    /// Returns the value of the first variable that is set.
    pub(super) fn first(&self, names: &[&str]) -> Option<&str> {
        names.iter().find_map(|name| self.get(name))
    }

    /// Returns whether a variable has a value, ignoring case.
    pub(super) fn is(&self, name: &str, wanted: &str) -> bool {
        self.get(name).is_some_and(|value| value.eq_ignore_ascii_case(wanted))
    }
}

/// Checks the syntax of the `region` and `endpoint` of an entry for EC2.
///
/// # Errors
///
/// Fails if either value is present and invalid.
pub fn check_ec2_location(entry: &CloudEntry) -> Result<(), String> {
    ec2(entry, &Environment::default(), entry.get("region").unwrap_or("us-east-1")).map(drop)
}

/// Returns the endpoint that replaces the region's own, if one is set.
pub(super) fn custom_ec2<'a>(entry: &'a CloudEntry, environment: &'a Environment) -> Option<&'a str> {
    entry.get("endpoint").or_else(|| environment.first(&["AWS_ENDPOINT_URL_EC2", "AWS_ENDPOINT_URL"]))
}

/// Returns the URL of the EC2 API.
pub(super) fn ec2(entry: &CloudEntry, environment: &Environment, region: &str) -> Result<Url, String> {
    // The region becomes part of the host that receives the session token.
    if !(1..64).contains(&region.len()) || !region.chars().all(|c| c.is_ascii_alphanumeric() || c == '-') {
        return Err("the region is invalid: use a name such as us-east-1".to_owned());
    }

    let partition = PARTITIONS.iter().find(|(prefix, _)| region.starts_with(prefix));
    let text = match custom_ec2(entry, environment) {
        Some(url) if url.contains("://") => url.to_owned(),
        Some(host) => format!("https://{host}"),
        None => format!("https://ec2.{region}.{}", partition.map_or("amazonaws.com", |(_, domain)| domain)),
    };
    let url = parse(&text, "the EC2 endpoint")?;
    if url.query().is_some() {
        return Err("the EC2 endpoint has a query string: remove the query string".to_owned());
    }
    Ok(url)
}

/// Returns the URL of a path in the instance metadata service.
pub(super) fn instance_metadata(environment: &Environment, path: &str) -> Result<Url, String> {
    const VARIABLE: &str = "AWS_EC2_METADATA_SERVICE_ENDPOINT";
    if environment.is("AWS_EC2_METADATA_DISABLED", "true") {
        return Err("AWS_EC2_METADATA_DISABLED forbids the instance metadata service".to_owned());
    }

    let base = match environment.get(VARIABLE) {
        Some(url) => url.trim_end_matches('/'),
        None if environment.is("AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE", "IPv6") => "http://[fd00:ec2::254]",
        None => "http://169.254.169.254",
    };
    parse(&format!("{base}/latest/{path}"), VARIABLE)
}

/// Returns the URL of the ECS task's description, or `None` outside ECS.
pub(super) fn task_metadata(environment: &Environment) -> Result<Option<Url>, String> {
    const VARIABLE: &str = "ECS_CONTAINER_METADATA_URI_V4";
    environment.get(VARIABLE).map(|base| parse(&format!("{base}/task"), VARIABLE)).transpose()
}

/// Returns the URL of the container's credentials, or `None` if the environment names none.
pub(super) fn container_credentials(environment: &Environment) -> Result<Option<Url>, String> {
    const RELATIVE: &str = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI";
    const FULL: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
    if let Some(path) = environment.get(RELATIVE) {
        return parse(&format!("http://{}/{}", CONTAINER_HOSTS[0], path.trim_start_matches('/')), RELATIVE).map(Some);
    }
    let Some(text) = environment.get(FULL) else { return Ok(None) };

    // Credentials must not leave the machine unencrypted.
    let url = parse(text, FULL)?;
    let is_loopback = match url.host() {
        Some(Host::Ipv4(ip)) => ip.is_loopback(),
        Some(Host::Ipv6(ip)) => ip.is_loopback(),
        host => host == Some(Host::Domain("localhost")),
    };
    if url.scheme() == "http" && !is_loopback && !CONTAINER_HOSTS.contains(&url.host_str().unwrap_or_default()) {
        return Err(format!("{FULL} names another machine without TLS: use https or a loopback address"));
    }
    Ok(Some(url))
}

fn parse(text: &str, subject: &str) -> Result<Url, String> {
    let is_usable = |url: &Url| matches!(url.scheme(), "http" | "https") && !url.authority().contains('@');
    let url = Url::parse(text).ok().filter(is_usable);
    url.ok_or_else(|| format!("{subject} is invalid: use an http or https URL without a user name"))
}

// These tests only compare strings. No test may connect to a default address.
#[cfg(test)]
mod tests {
    use super::*;

    fn with(name: &str, value: &str) -> Environment {
        Environment::new(&[(name, value)])
    }

    #[test]
    fn ec2_url_comes_from_the_entry_the_environment_or_the_region() {
        for (pair, variable, region, expected) in [
            ("", "", "eu-west-1", Some("https://ec2.eu-west-1.amazonaws.com/")),
            ("", "", "cn-north-1", Some("https://ec2.cn-north-1.amazonaws.com.cn/")),
            ("", "http://a.test:1", "r", Some("http://a.test:1/")),
            ("endpoint=b.test", "http://a.test:1", "r", Some("https://b.test/")),
            ("endpoint=http://user:password@b.test", "", "r", None),
            ("", "", "a.test/", None),
        ] {
            let entry = CloudEntry::parse(&format!("provider=aws {pair}")).unwrap();
            let url = ec2(&entry, &with("AWS_ENDPOINT_URL_EC2", variable), region).ok();
            assert_eq!(url.as_ref().map(Url::as_str), expected);
        }
    }

    #[test]
    fn instance_metadata_url_follows_the_environment() {
        for (name, value, expected) in [
            ("DISABLED", "false", Some("http://169.254.169.254/latest/a")),
            ("DISABLED", "TRUE", None),
            ("SERVICE_ENDPOINT_MODE", "ipv6", Some("http://[fd00:ec2::254]/latest/a")),
            ("SERVICE_ENDPOINT", "http://127.0.0.1:1/", Some("http://127.0.0.1:1/latest/a")),
            ("SERVICE_ENDPOINT", "invalid", None),
        ] {
            let url = instance_metadata(&with(&format!("AWS_EC2_METADATA_{name}"), value), "a").ok();
            assert_eq!(url.as_ref().map(Url::as_str), expected);
        }
    }

    #[test]
    fn container_credentials_are_local_or_encrypted() {
        let url = |kind, value| container_credentials(&with(&format!("AWS_CONTAINER_CREDENTIALS_{kind}_URI"), value));
        assert_eq!(url("FULL", ""), Ok(None));
        assert_eq!(url("RELATIVE", "/v2/a").unwrap().unwrap().as_str(), "http://169.254.170.2/v2/a");
        for allowed in ["http://127.0.0.2/", "http://localhost/", "http://[fd00:ec2::23]/", "https://a.test/"] {
            assert_eq!(url("FULL", allowed).unwrap().unwrap().as_str(), allowed);
        }
        assert!(url("FULL", "http://a.test/").is_err());
    }
}
