//! Names the AWS settings that go-discover would follow on this machine, but a lookup does not.

use std::path::Path;

use lictor_core::discovery::CloudEntry;

use super::credentials::{self, KEY_ID_VARIABLES, SECRET_KEY_VARIABLES};
use super::endpoints::{self, Environment};

/// The variables that select a source of credentials that only AWS's SDKs read.
const CREDENTIAL_VARIABLES: [&str; 5] = [
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_PROFILE",
    "AWS_DEFAULT_PROFILE",
    "AWS_SHARED_CREDENTIALS_FILE",
    "AWS_CONFIG_FILE",
];

/// Returns a message for each AWS setting of this process that has no effect on an entry for EC2.
#[must_use]
pub fn ignored_aws_settings(entry: &CloudEntry) -> Vec<String> {
    settings(entry, &Environment::from_process())
}

/// Returns a message for each setting in `environment` that has no effect on an entry. The messages quote no value.
pub(super) fn settings(entry: &CloudEntry, environment: &Environment) -> Vec<String> {
    let mut messages = Vec::new();

    // A static key takes precedence in AWS's SDKs too.
    let has_key = credentials::static_key(entry, environment).is_some();
    let sources = if has_key { Vec::new() } else { credential_sources(environment) };
    if !sources.is_empty() {
        messages.push(format!(
            "Lictor ignores {}, and uses the role of the container or instance: set AWS_ACCESS_KEY_ID and \
             AWS_SECRET_ACCESS_KEY, or run AWS's own tools through an exec= entry",
            sources.join(" and ")
        ));
    }

    if environment.get("AWS_CA_BUNDLE").is_some() && environment.get("SSL_CERT_FILE").is_none() {
        messages.push("Lictor ignores AWS_CA_BUNDLE: add the CA to the system's, or set SSL_CERT_FILE".to_owned());
    }
    for variable in ["AWS_USE_DUALSTACK_ENDPOINT", "AWS_USE_FIPS_ENDPOINT"] {
        if environment.is(variable, "true") && endpoints::custom_ec2(entry, environment).is_none() {
            messages.push(format!("Lictor ignores {variable}: set the entry's endpoint"));
        }
    }
    messages
}

/// Returns the names of the unsupported or incomplete sources of credentials that are set.
fn credential_sources(environment: &Environment) -> Vec<String> {
    // `/dev/null` is the usual way to turn a file off.
    let is_set = |name: &&str| environment.get(name).is_some_and(|value| value != "/dev/null");
    let mut sources: Vec<String> = CREDENTIAL_VARIABLES.into_iter().filter(is_set).map(str::to_owned).collect();

    let home = environment.get("HOME").filter(|_| environment.get("AWS_SHARED_CREDENTIALS_FILE").is_none());
    if home.is_some_and(|home| Path::new(home).join(".aws/credentials").is_file()) {
        sources.push("~/.aws/credentials".to_owned());
    }

    let halves = KEY_ID_VARIABLES.into_iter().chain(SECRET_KEY_VARIABLES).filter(is_set);
    sources.extend(halves.map(|name| format!("{name} without the other half of the key")));
    sources
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages(pairs: &str, variables: &[(&str, &str)]) -> String {
        let entry = CloudEntry::parse(&format!("provider=aws {pairs}")).unwrap();
        settings(&entry, &Environment::new(variables)).join("\n")
    }

    #[test]
    fn ignored_credentials_are_named_unless_a_key_takes_precedence() {
        let home = tempfile::tempdir().unwrap();
        let home_variable = ("HOME", home.path().to_str().unwrap());
        assert_eq!(messages("", &[home_variable]), "");
        std::fs::create_dir(home.path().join(".aws")).unwrap();
        std::fs::write(home.path().join(".aws/credentials"), "[default]").unwrap();
        assert_eq!(messages("", &[home_variable, ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null")]), "");

        for (variable, name) in [
            (("AWS_WEB_IDENTITY_TOKEN_FILE", "hunter2"), "AWS_WEB_IDENTITY_TOKEN_FILE"),
            (("AWS_PROFILE", "hunter2"), "AWS_PROFILE"),
            (("AWS_SECRET_KEY", "hunter2"), "AWS_SECRET_KEY without"),
            (home_variable, "~/.aws/credentials"),
        ] {
            let message = messages("", &[variable]);
            assert!(message.contains(&format!("ignores {name}")) && !message.contains("hunter2"), "{message}");
            assert_eq!(messages("access_key_id=a secret_access_key=b", &[variable]), "");
            assert_eq!(messages("", &[variable, ("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")]), "");
        }
    }

    #[test]
    fn connection_settings_are_named_until_their_replacement_is_set() {
        assert!(messages("", &[("AWS_CA_BUNDLE", "a")]).contains("ignores AWS_CA_BUNDLE"));
        assert_eq!(messages("", &[("AWS_CA_BUNDLE", "a"), ("SSL_CERT_FILE", "a")]), "");
        assert!(messages("", &[("AWS_USE_FIPS_ENDPOINT", "true")]).contains("ignores AWS_USE_FIPS_ENDPOINT"));
        assert_eq!(messages("", &[("AWS_USE_FIPS_ENDPOINT", "false")]), "");
        assert_eq!(messages("endpoint=a.test", &[("AWS_USE_DUALSTACK_ENDPOINT", "true")]), "");
    }
}
