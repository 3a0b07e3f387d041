//! Endpoints for access control: tokens, policies, roles and login.

use lictor_types::objects::{AccessDecision, AclReplication};
pub use lictor_types::objects::{Link, NodeIdentity, ServiceIdentity};
use lictor_types::routes::{self, Route};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};

use crate::client::Response;
use crate::error::{Error, Result};
use crate::query::Query;

group! {
    /// The endpoints under `/v1/acl`.
    ///
    /// ```no_run
    /// # use lictor_client::endpoints::acl::{Kind, Link, Record};
    /// # async fn example(client: lictor_client::Client) -> lictor_client::Result<()> {
    /// let policy = Record::policy("reader", r#"key_prefix "" { policy = "read" }"#);
    /// client.acl().create(Kind::Policy, &policy).await?;
    /// let token = client.acl().create(Kind::Token, &Record::token([Link::named("reader")])).await?;
    /// let reader = client.clone().with_token(token.secret_id.unwrap_or_default());
    /// # Ok(())
    /// # }
    /// ```
    Acl, acl
}

/// The kind of a [`Record`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A token. Its ID is the accessor ID.
    Token,
    /// A policy.
    Policy,
    /// A role.
    Role,
}

impl Kind {
    /// Returns `token`, `policy` or `role`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Token => "token",
            Self::Policy => "policy",
            Self::Role => "role",
        }
    }

    /// Returns the route that applies to this kind.
    const fn select(self, token: Route, policy: Route, role: Route) -> Route {
        match self {
            Self::Token => token,
            Self::Policy => policy,
            Self::Role => role,
        }
    }
}

impl Acl<'_> {
    /// Creates the first management token. If `secret` is empty, the servers generate the secret.
    pub async fn bootstrap(self, secret: &str) -> Result<Record> {
        Record::decode(self.0.call(&routes::BOOTSTRAP).json(&json!({ "BootstrapSecret": secret })).send().await?)
    }

    /// Creates a record and returns it with its ID.
    pub async fn create(self, kind: Kind, record: &Record) -> Result<Record> {
        let route = kind.select(routes::CREATE_TOKEN, routes::CREATE_POLICY, routes::CREATE_ROLE);
        Record::decode(self.0.call(&route).json(record).send().await?)
    }

    /// Replaces a record.
    pub async fn update(self, kind: Kind, id: &str, record: &Record) -> Result<Record> {
        let route = kind.select(routes::UPDATE_TOKEN, routes::UPDATE_POLICY, routes::UPDATE_ROLE);
        Record::decode(self.0.call_on(&route, id).json(record).send().await?)
    }

    /// Deletes a record.
    pub async fn delete(self, kind: Kind, id: &str) -> Result<()> {
        let route = kind.select(routes::DELETE_TOKEN, routes::DELETE_POLICY, routes::DELETE_ROLE);
        self.0.call_on(&route, id).done().await
    }

    /// Reads a record. Fails if the record does not exist. The token ID `self` selects the client's token.
    pub fn get(self, kind: Kind, id: &str) -> Query<Record> {
        let route = kind.select(routes::READ_TOKEN, routes::READ_POLICY, routes::READ_ROLE);
        self.0.query_with(route.path_to(id), Record::decode)
    }

    /// Lists the records of a kind, without secrets and rules.
    pub fn list(self, kind: Kind) -> Query<Vec<Record>> {
        let route = kind.select(routes::LIST_TOKENS, routes::LIST_POLICIES, routes::LIST_ROLES);
        self.0.query_with(route.path, |response| {
            response.json::<Option<Vec<Value>>>()?.into_iter().flatten().map(Record::from_json).collect()
        })
    }

    /// Creates a token with the same permissions as another token. If `description` is `None`, the original description
    /// is kept.
    pub async fn clone_token(self, accessor: &str, description: Option<&str>) -> Result<Record> {
        let request = self.0.call_on(&routes::CLONE_TOKEN, accessor).json(&json!({ "Description": description }));
        Record::decode(request.send().await?)
    }

    /// Reads the rules of a legacy token, and returns them in policy syntax.
    pub fn translated_rules(self, accessor: &str) -> Query<String> {
        let text = |response: Response| Ok(String::from_utf8_lossy(&response.ok()?).into_owned());
        self.0.query_with(routes::TRANSLATE_TOKEN_RULES.path_to(accessor), text)
    }

    /// Sets one of the agent's own tokens, such as `default`, `agent` or `replication`.
    pub async fn set_agent_token(self, which: &str, secret: &str) -> Result<()> {
        self.0.call_on(&routes::SET_AGENT_TOKEN, which).json(&json!({ "Token": secret })).done().await
    }

    /// Reads the status of ACL replication, which copies ACL records from the primary datacenter.
    pub fn replication(self) -> Query<AclReplication> {
        self.0.query(routes::READ_REPLICATION.path)
    }

    /// Asks whether the client's token has a permission such as `key:read` for `name`. Needs Lictor 0.8 or later.
    pub fn check(self, permission: &str, name: &str) -> Query<AccessDecision> {
        self.0.query(routes::CHECK_ACCESS.path).param("permission", permission).param("name", name)
    }
}

impl Query<AccessDecision> {
    /// Asks about the token with this accessor instead, which needs `acl:read`.
    pub fn accessor(self, accessor: &str) -> Self {
        self.param("accessor", accessor)
    }
}

/// Declares a struct with sparse JSON fields. Serialization omits fields that have their default value. Deserialization
/// accepts fields that are `null` or missing.
macro_rules! sparse {
    ($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $json:literal $field:ident: $type:ty,)* $(.. $($rest:tt)*)? }) => {
        $(#[$meta])*
        #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
        #[serde(default)]
        #[non_exhaustive]
        pub struct $name {
            $(
                $(#[$doc])*
                #[serde(rename = $json, skip_serializing_if = "is_default", deserialize_with = "or_default")]
                pub $field: $type,
            )*
            $($($rest)*)?
        }
    };
}

// Declared after `sparse!`, which the module uses.
mod login;
pub use login::{AuthMethod, BindingRule};

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn or_default<'de, T: Default + Deserialize<'de>, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

sparse! {
    /// A token, policy or role. Fields that do not apply to the record's kind are `None` or empty.
    ///
    /// A record preserves fields that this library does not know. Reading a record and writing it back therefore loses
    /// nothing.
    Record {
        /// The ID of a policy or role.
        "ID" id: Option<String>,
        /// The name of a policy or role.
        "Name" name: Option<String>,
        /// The public ID of a token.
        "AccessorID" accessor_id: Option<String>,
        /// The secret of a token.
        "SecretID" secret_id: Option<String>,
        /// The description.
        "Description" description: Option<String>,
        /// The rules of a policy or legacy token.
        "Rules" rules: Option<String>,
        /// The datacenters in which a policy applies. Empty means all.
        "Datacenters" datacenters: Vec<String>,
        /// The policies of a token or role.
        "Policies" policies: Vec<Link>,
        /// The roles of a token.
        "Roles" roles: Vec<Link>,
        /// The service identities of a token or role.
        "ServiceIdentities" service_identities: Vec<ServiceIdentity>,
        /// The node identities of a token or role.
        "NodeIdentities" node_identities: Vec<NodeIdentity>,
        /// Whether a token is valid only in its own datacenter.
        "Local" local: Option<bool>,
        /// The auth method that created the token, if the token comes from a login.
        "AuthMethod" auth_method: Option<String>,
        /// Whether this is a legacy token, which stores its own rules. The agent sets this field when it lists tokens.
        "Legacy" legacy: Option<bool>,
        /// The creation time of a token, in RFC 3339 format.
        "CreateTime" create_time: Option<String>,
        /// The expiration time of a token, in RFC 3339 format.
        "ExpirationTime" expiration_time: Option<String>,
        /// A hash of the content.
        "Hash" hash: Option<String>,
        /// The index of the write that created the record.
        "CreateIndex" create_index: Option<u64>,
        /// The index of the last write that changed the record.
        "ModifyIndex" modify_index: Option<u64>,
        ..
        /// The remaining fields.
        #[serde(flatten)]
        other: Map<String, Value>,
        #[serde(skip)]
        received: Value,
    }
}

impl Record {
    /// Creates a policy.
    #[must_use]
    pub fn policy(name: &str, rules: &str) -> Self {
        Self { name: Some(name.to_owned()), rules: Some(rules.to_owned()), ..Self::default() }
    }

    /// Creates a token with these policies.
    pub fn token(policies: impl IntoIterator<Item = Link>) -> Self {
        Self { policies: policies.into_iter().collect(), ..Self::default() }
    }

    /// Makes a new token expire after a duration such as `1h`.
    pub fn set_expiration_ttl(&mut self, ttl: &str) {
        self.other.insert("ExpirationTTL".to_owned(), ttl.into());
    }

    /// Returns the JSON as the agent sent it. Later changes to the record are not included. Returns `null` for a record
    /// that was created locally.
    #[must_use]
    pub const fn as_received(&self) -> &Value {
        &self.received
    }

    fn decode(response: Response) -> Result<Self> {
        Self::from_json(response.json()?)
    }

    fn from_json(received: Value) -> Result<Self> {
        let record = Self::deserialize(&received).map_err(|error| Error::Decode(error.to_string()))?;
        Ok(Self { received, ..record })
    }
}
