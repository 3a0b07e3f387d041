//! Endpoints for JWT login: auth methods, binding rules, and the exchange of a JWT for an ACL token.

use std::collections::BTreeMap;

use http::StatusCode;
use lictor_types::routes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{Acl, Record, is_default, or_default};
use crate::client::Response;
use crate::error::Result;
use crate::query::Query;

impl Acl<'_> {
    /// Exchanges a JWT for a new ACL token, and returns the token with its secret. `meta` is added to the token's
    /// description. The client does not need a token for this request.
    ///
    /// ```no_run
    /// # async fn example(client: lictor_client::Client, jwt: &str) -> lictor_client::Result<()> {
    /// let token = client.acl().login("ci", jwt, &Default::default()).await?;
    /// let client = client.with_token(token.secret_id.unwrap_or_default());
    /// client.acl().logout().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn login(self, method: &str, jwt: &str, meta: &BTreeMap<String, String>) -> Result<Record> {
        let body = json!({ "AuthMethod": method, "BearerToken": jwt, "Meta": meta });
        Record::decode(self.0.call(&routes::LOG_IN).json(&body).send().await?)
    }

    /// Deletes the client's token, which must have been created by a login.
    pub async fn logout(self) -> Result<()> {
        self.0.call(&routes::LOG_OUT).done().await
    }

    /// Creates an auth method, or replaces the method of the same name.
    pub async fn set_auth_method(self, method: &AuthMethod) -> Result<AuthMethod> {
        self.0.call(&routes::CREATE_AUTH_METHOD).json(method).send().await?.json()
    }

    /// Reads an auth method. Returns `None` if the method does not exist.
    pub fn auth_method(self, name: &str) -> Query<Option<AuthMethod>> {
        self.0.query_with(routes::READ_AUTH_METHOD.path_to(name), optional)
    }

    /// Lists the auth methods, without their configurations.
    pub fn auth_methods(self) -> Query<Vec<AuthMethod>> {
        self.0.query_all(routes::LIST_AUTH_METHODS.path)
    }

    /// Deletes an auth method together with its binding rules and the tokens that it has issued.
    pub async fn delete_auth_method(self, name: &str) -> Result<()> {
        self.0.call_on(&routes::DELETE_AUTH_METHOD, name).done().await
    }

    /// Creates a binding rule if its ID is empty, and otherwise replaces the rule with that ID.
    pub async fn set_binding_rule(self, rule: &BindingRule) -> Result<BindingRule> {
        let request = if rule.id.is_empty() {
            self.0.call(&routes::CREATE_BINDING_RULE)
        } else {
            self.0.call_on(&routes::UPDATE_BINDING_RULE, &rule.id)
        };
        request.json(rule).send().await?.json()
    }

    /// Reads a binding rule. Returns `None` if the rule does not exist.
    pub fn binding_rule(self, id: &str) -> Query<Option<BindingRule>> {
        self.0.query_with(routes::READ_BINDING_RULE.path_to(id), optional)
    }

    /// Lists the binding rules of one auth method, or of all methods.
    pub fn binding_rules(self, method: Option<&str>) -> Query<Vec<BindingRule>> {
        method
            .into_iter()
            .fold(self.0.query_all(routes::LIST_BINDING_RULES.path), |query, name| query.param("authmethod", name))
    }

    /// Deletes a binding rule. Tokens that were issued by earlier logins keep their permissions.
    pub async fn delete_binding_rule(self, id: &str) -> Result<()> {
        self.0.call_on(&routes::DELETE_BINDING_RULE, id).done().await
    }
}

/// Decodes a record. The status 404 means that the record does not exist.
fn optional<T: DeserializeOwned>(response: Response) -> Result<Option<T>> {
    if response.status == StatusCode::NOT_FOUND { Ok(None) } else { response.json() }
}

sparse! {
    /// A trusted issuer of JWTs. Anyone with a valid JWT from the issuer can log in.
    AuthMethod {
        /// The name that logins and binding rules refer to.
        "Name" name: String,
        /// The type. Lictor supports `jwt`.
        "Type" kind: String,
        /// A name for user interfaces.
        "DisplayName" display_name: String,
        /// The description.
        "Description" description: String,
        /// The lifetime of the tokens that the method issues, such as `1h`. If this field is empty, the tokens do not
        /// expire.
        "MaxTokenTTL" max_token_ttl: String,
        /// The scope of the tokens that the method issues: `local`, or `global` for all datacenters. Empty means
        /// `local`.
        "TokenLocality" token_locality: String,
        /// The public keys, the requirements for JWTs, and the claim mappings. This field is empty in a list of
        /// methods.
        "Config" config: Map<String, Value>,
        /// The index of the write that created the method.
        "CreateIndex" create_index: u64,
        /// The index of the last write that changed the method.
        "ModifyIndex" modify_index: u64,
    }
}

impl AuthMethod {
    /// Creates a method of the type `jwt`.
    pub fn jwt(name: impl Into<String>, config: Map<String, Value>) -> Self {
        Self { name: name.into(), kind: "jwt".to_owned(), config, ..Self::default() }
    }
}

/// A rule that grants permissions at login, if the claims in the JWT match the rule's selector.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct BindingRule {
    /// The ID, which is empty in a new rule.
    #[serde(rename = "ID")]
    pub id: String,
    /// The description.
    pub description: String,
    /// The name of the auth method.
    pub auth_method: String,
    /// A filter expression that is evaluated on the JWT's mapped claims. An empty selector matches every login.
    pub selector: String,
    /// The kind of binding: `service`, `node`, `role`, `policy` or `templated-policy`.
    pub bind_type: String,
    /// The name of the service, node, role or policy that the rule grants. It may refer to a mapped JWT claim as
    /// `${value.NAME}`.
    pub bind_name: String,
    /// The variables of a templated policy, such as `Name`.
    #[serde(skip_serializing_if = "is_default", deserialize_with = "or_default")]
    pub bind_vars: BTreeMap<String, String>,
    /// The index of the write that created the rule.
    pub create_index: u64,
    /// The index of the last write that changed the rule.
    pub modify_index: u64,
}

impl BindingRule {
    /// Creates a rule that matches every login through `method`.
    pub fn new(method: impl Into<String>, bind_type: impl Into<String>, bind_name: impl Into<String>) -> Self {
        Self { auth_method: method.into(), bind_type: bind_type.into(), bind_name: bind_name.into(), ..Self::default() }
    }
}
