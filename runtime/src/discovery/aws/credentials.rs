//! Finds the AWS credentials for a lookup.

use lictor_core::discovery::CloudEntry;
use serde_json::Value;

use super::endpoints::Environment;
use super::metadata::Metadata;
use super::retry::Failure;

/// The variables for the two halves of an access key, in order of precedence.
pub(super) const KEY_ID_VARIABLES: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_ACCESS_KEY"];
pub(super) const SECRET_KEY_VARIABLES: [&str; 2] = ["AWS_SECRET_ACCESS_KEY", "AWS_SECRET_KEY"];

/// An access key. The type lacks `Debug`, so that it cannot be logged.
pub(super) struct Credentials {
    pub(super) key_id: String,
    pub(super) secret_key: String,
    pub(super) session_token: Option<String>,
    /// Whether the source replaces the credentials when they expire.
    pub(super) is_renewable: bool,
}

impl Credentials {
    /// Returns static credentials, or `None` if a part of the key is missing.
    pub(super) fn new(key_id: Option<&str>, secret_key: Option<&str>, session_token: Option<&str>) -> Option<Self> {
        Some(Self {
            key_id: key_id?.to_owned(),
            secret_key: secret_key?.to_owned(),
            session_token: session_token.map(str::to_owned),
            is_renewable: false,
        })
    }

    /// Parses the credentials of a role.
    ///
    /// EC2 alone decides whether they have expired. During an outage of the metadata service, AWS extends credentials
    /// beyond their `Expiration`.
    fn from_role(json: &str) -> Result<Self, Failure> {
        let role: Value = serde_json::from_str(json).unwrap_or_default();
        let field = |name: &str| role[name].as_str().filter(|value| !value.is_empty());
        match Self::new(field("AccessKeyId"), field("SecretAccessKey"), field("Token")) {
            Some(credentials) => Ok(Self { is_renewable: true, ..credentials }),
            None => Err(Failure::Permanent("the metadata service returned no key: check the IAM role".to_owned())),
        }
    }

    /// Returns the texts that must not be logged.
    pub(super) fn secrets(&self) -> [&str; 3] {
        [&self.key_id, &self.secret_key, self.session_token.as_deref().unwrap_or_default()]
    }
}

/// Returns the access key in the entry, or else the one in the environment.
pub(super) fn static_key(entry: &CloudEntry, environment: &Environment) -> Option<Credentials> {
    let in_entry =
        Credentials::new(entry.get("access_key_id"), entry.get("secret_access_key"), entry.get("session_token"));
    let in_environment = Credentials::new(
        environment.first(&KEY_ID_VARIABLES),
        environment.first(&SECRET_KEY_VARIABLES),
        environment.get("AWS_SESSION_TOKEN"),
    );
    in_entry.or(in_environment)
}

/// Returns the credentials of the first source that has any: the entry, the environment, the container or the instance.
pub(super) async fn find(
    entry: &CloudEntry,
    environment: &Environment,
    metadata: &mut Metadata<'_>,
) -> Result<Credentials, Failure> {
    if let Some(credentials) = static_key(entry, environment) {
        return Ok(credentials);
    }

    // A failure of the container's service is an error, because the instance's role is a different identity.
    let role = match metadata.container_role().await.transpose() {
        Some(result) => result,
        None => metadata.instance_role().await,
    };
    role.and_then(|json| Credentials::from_role(&json))
        .map_err(|failure| failure.after("neither the entry nor the environment has credentials"))
}
