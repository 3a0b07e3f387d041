//! The JSON objects for tokens, policies and roles.

objects! {
    /// A link to a policy or role. A request needs one field, and a response has both.
    struct Link {
        /// The UUID of the policy or role.
        "ID"? id: String,
        /// The name, as an alternative to `ID`.
        "Name"? name: String,
    }

    /// The permissions that a service needs.
    struct ServiceIdentity {
        /// The name of the service.
        "ServiceName" service_name: String,
        /// The datacenters in which the identity applies (all).
        "Datacenters"? datacenters: Vec<String>,
    }

    /// The permissions that a node needs.
    struct NodeIdentity {
        /// The name of the node.
        "NodeName" node_name: String,
        /// The datacenter in which the identity applies.
        "Datacenter" datacenter: String,
    }

    /// The permissions of a token or role.
    schema Grants {
        "Policies"? policies: Vec<Link> = "The linked policies.",
        "ServiceIdentities"? service_identities: Vec<ServiceIdentity> = "The service identities.",
        "NodeIdentities"? node_identities: Vec<NodeIdentity> = "The node identities.",
    }

    /// A token to create or replace.
    schema TokenDefinition {
        ..grants: Grants,
        "Description"? description: String = "Free text.",
        "Roles"? roles: Vec<Link> = "The linked roles.",
        "AccessorID"? accessor_id: String = "The public ID (generated).",
        "SecretID"? secret_id: String = "The secret (generated).",
        "Local"? local: bool = "Restricts the token to the request's datacenter.",
        "ExpirationTTL"? expiration_ttl: Nanos = "The lifetime, at least 1 minute (unlimited).",
        "ExpirationTime"? expiration_time: String as "time" =
            "The end of the lifetime, as an alternative to `ExpirationTTL`. An update cannot change it, but may \
             repeat it with fewer fractional digits.",
        example = r#"{"Description": "web servers", "ServiceIdentities": [{"ServiceName": "web"}],
            "ExpirationTTL": "1h"}"#
    }

    /// A token without its secret.
    schema ListedToken {
        ..grants: Grants,
        "AccessorID" accessor_id: String = "The public ID.",
        "Description" description: String = "Free text.",
        "Roles"? roles: Vec<Link> = "The linked roles.",
        "Local" local: bool = "Whether the token is restricted to its datacenter.",
        "AuthMethod"? auth_method: String = "The auth method that created the token.",
        "Legacy"? legacy: bool = "In lists: whether the token has inline rules.",
        "CreateTime" create_time: String as "time" = "The time of creation.",
        "ExpirationTime"? expiration_time: String as "time" = "The end of the lifetime.",
        "Hash" hash: String as "base64" = "A hash of the contents.",
        "CreateIndex" create_index: u64 = "The index of the write that created the token.",
        "ModifyIndex" modify_index: u64 = "The index of the last write that changed the token.",
        example = r#"{"AccessorID": "6a1253d2-1785-24fd-91c2-f8e78c745511", "Description": "web servers",
            "Local": false, "ServiceIdentities": [{"ServiceName": "web"}], "CreateTime": "2026-01-02T15:04:05Z",
            "Hash": "UuiRkOQPRCvoRZHRtUxx", "CreateIndex": 9, "ModifyIndex": 9}"#
    }

    /// A token.
    schema Token {
        ..listed: ListedToken,
        "SecretID" secret_id: String = "The secret, or a placeholder if the caller may not see it.",
        "Rules"? rules: String = "The inline rules.",
        example = r#"{"AccessorID": "6a1253d2-1785-24fd-91c2-f8e78c745511",
            "SecretID": "45a3bd52-07c7-47a4-52fd-0745e0cfe967", "Description": "web servers", "Local": false,
            "ServiceIdentities": [{"ServiceName": "web"}], "CreateTime": "2026-01-02T15:04:05Z",
            "Hash": "UuiRkOQPRCvoRZHRtUxx", "CreateIndex": 9, "ModifyIndex": 9}"#
    }

    /// A token, with further fields if the request has `expanded`.
    schema ExpandedToken {
        ..token: Token,
        "ExpandedPolicies"? expanded_policies: Vec<Policy> = "The policies of the token and its roles.",
        "ExpandedRoles"? expanded_roles: Vec<Role> = "The roles.",
        "ResolvedByAgent"? resolved_by_agent: String = "The name of the answering agent.",
        "AgentACLDefaultPolicy"? agent_acl_default_policy: String = "That agent's default policy.",
        "AgentACLDownPolicy"? agent_acl_down_policy: String = "That agent's down policy.",
        example = r#""@Token""#
    }

    /// The settings of a cloned token.
    schema TokenClone {
        "Description"? description: String = "Free text.",
        example = r#"{"Description": "a second token for web"}"#
    }

    /// The settings of the first token.
    schema Bootstrap {
        "BootstrapSecret"? bootstrap_secret: String = "The secret of the first token, a UUID (generated).",
        example = r#"{"BootstrapSecret": "45a3bd52-07c7-47a4-52fd-0745e0cfe967"}"#
    }

    /// A token for the agent's own use.
    schema AgentToken {
        "Token" token: String = "The secret.",
        example = r#"{"Token": "45a3bd52-07c7-47a4-52fd-0745e0cfe967"}"#
    }

    /// A policy to create or replace.
    schema PolicyDefinition {
        "Name" name: String = "A unique name.",
        "Description"? description: String = "Free text.",
        "Rules"? rules: String = "The [rules](../guide/acl.md#rules).",
        "Datacenters"? datacenters: Vec<String> = "The datacenters in which the rules apply (all).",
        example = r#"{"Name": "app", "Rules": "key_prefix \"app/\" { policy = \"write\" }"}"#
    }

    /// A policy without its rules.
    schema ListedPolicy {
        ..indexes: Indexes,
        "ID" id: String = "The UUID.",
        "Name" name: String = "The name.",
        "Description" description: String = "Free text.",
        "Datacenters"? datacenters: Option<Vec<String>> as "string[] | null" =
            "The datacenters in which the rules apply, if not in all.",
        "Hash" hash: String as "base64" = "A hash of the contents.",
        example = r#"{"ID": "e359bd81-baca-903e-7e64-1ccd9fdc78f5", "Name": "app", "Description": "",
            "Datacenters": null, "Hash": "OtZUUKhInTLEqTPfNSSO", "CreateIndex": 8, "ModifyIndex": 8}"#
    }

    /// A policy.
    schema Policy {
        ..listed: ListedPolicy,
        "Rules" rules: String = "The rules.",
        example = r#"{"ID": "e359bd81-baca-903e-7e64-1ccd9fdc78f5", "Name": "app", "Description": "",
            "Hash": "OtZUUKhInTLEqTPfNSSO", "Rules": "key_prefix \"app/\" { policy = \"write\" }", "CreateIndex": 8,
            "ModifyIndex": 8}"#
    }

    /// A role to create or replace.
    schema RoleDefinition {
        ..grants: Grants,
        "Name" name: String = "A unique name.",
        "Description"? description: String = "Free text.",
        example = r#"{"Name": "apps", "Policies": [{"Name": "app"}]}"#
    }

    /// A role.
    schema Role {
        ..grants: Grants,
        "ID" id: String = "The UUID.",
        "Name" name: String = "The name.",
        "Description" description: String = "Free text.",
        "Hash" hash: String as "base64" = "A hash of the contents.",
        "CreateIndex" create_index: u64 = "The index of the write that created the role.",
        "ModifyIndex" modify_index: u64 = "The index of the last write that changed the role.",
        example = r#"{"ID": "aa770e5b-8b0b-7fcf-e5a1-8535fcc388b4", "Name": "apps", "Description": "",
            "Hash": "mBWMIeX9zyUTdDMq8vWB", "Policies": [{"ID": "e359bd81-baca-903e-7e64-1ccd9fdc78f5",
            "Name": "app"}], "CreateIndex": 10, "ModifyIndex": 10}"#
    }

    /// A token of Consul 0.7 to create or replace.
    schema LegacyTokenDefinition {
        "ID"? id: String = "The secret (generated). An update requires it.",
        "Name"? name: String = "A label.",
        "Type"? kind: Option<String> as "'client' | 'management'" = "The kind of token (`client`).",
        "Rules"? rules: String = "The rules.",
        example = r#"{"Name": "app", "Type": "client", "Rules": "key \"app/\" { policy = \"write\" }"}"#
    }

    /// A token in the format of Consul 0.7.
    schema LegacyToken / LegacyTokenJson<'a> {
        "ID" id: String => &'a str = "The secret.",
        "Name" name: String => &'a str = "The label.",
        "Type" kind: String as "'client' | 'management'" = "The kind of token.",
        "Rules" rules: String => &'a str = "The rules.",
        "CreateIndex" create_index: u64 = "The index of the write that created the object.",
        "ModifyIndex" modify_index: u64 = "The index of the last write that changed the object.",
        example = r#"{"ID": "anonymous", "Name": "Anonymous Token", "Type": "client", "Rules": "", "CreateIndex": 3,
            "ModifyIndex": 3}"#
    }

    /// The state of ACL replication.
    struct AclReplication as "Replication" / AclReplicationJson {
        /// Whether replication is configured.
        "Enabled" enabled: bool,
        /// Whether replication is running.
        "Running" running: bool,
        /// The primary datacenter.
        "SourceDatacenter" source_datacenter: String,
        /// `tokens`, or an empty string.
        "ReplicationType" replication_type: String => &'static str,
        /// The index up to which policies are replicated.
        "ReplicatedIndex" replicated_index: u64,
        /// The index up to which roles are replicated.
        "ReplicatedRoleIndex" replicated_role_index: u64,
        /// The index up to which tokens are replicated.
        "ReplicatedTokenIndex" replicated_token_index: u64,
        /// The time of the last successful round, or the year 1.
        "LastSuccess" last_success: String as "time",
        /// The time of the last failed round, or the year 1.
        "LastError" last_error: String as "time",
        /// The error of the last round, if that round failed.
        "LastErrorMessage"? last_error_message: Option<String>,
        example = r#"{"Enabled": true, "Running": true, "SourceDatacenter": "dc1", "ReplicationType": "tokens",
            "ReplicatedIndex": 12, "ReplicatedRoleIndex": 12, "ReplicatedTokenIndex": 12,
            "LastSuccess": "2026-01-02T15:04:05Z", "LastError": "0001-01-01T00:00:00Z"}"#
    }
}

impl Link {
    /// Refers to a record by its ID.
    pub fn id(id: impl Into<String>) -> Self {
        Self { id: id.into(), name: String::new() }
    }

    /// Refers to a record by its name.
    pub fn named(name: impl Into<String>) -> Self {
        Self { id: String::new(), name: name.into() }
    }
}

impl ServiceIdentity {
    /// Creates the identity of a service.
    pub fn new(service: impl Into<String>, datacenters: Vec<String>) -> Self {
        Self { service_name: service.into(), datacenters }
    }
}

impl NodeIdentity {
    /// Creates the identity of a node.
    pub fn new(node: impl Into<String>, datacenter: impl Into<String>) -> Self {
        Self { node_name: node.into(), datacenter: datacenter.into() }
    }
}
