//! The JSON objects for auth methods, binding rules and logins.

objects! {
    /// The fields that an auth method has in requests and in lists.
    schema AuthMethodSettings {
        "Name" name: String = "A name of letters, digits, `-` and `_`.",
        "Type" kind: String = "`jwt`.",
        "DisplayName"? display_name: String = "A label.",
        "Description"? description: String = "Free text.",
        "MaxTokenTTL"? max_token_ttl: Nanos = "The lifetime of the method's tokens, at least `1m` (unlimited).",
        "TokenLocality"? token_locality: String as "'local' | 'global'" =
            "Where the method's tokens are valid (`local`).",
    }

    /// An auth method to create or replace.
    schema AuthMethodDefinition {
        ..settings: AuthMethodSettings,
        "Config" config: Value as "JwtConfig" = "The [validation settings](#jwt-validation).",
        example = r#"{"Name": "ci", "Type": "jwt", "Config": "@JwtConfig"}"#
    }

    /// An auth method without its `Config`.
    schema ListedAuthMethod {
        ..settings: AuthMethodSettings,
        "CreateIndex" create_index: u64 = "The index of the write that created the method.",
        "ModifyIndex" modify_index: u64 = "The index of the last write that changed the method.",
        example = r#"{"Name": "ci", "Type": "jwt", "CreateIndex": 11, "ModifyIndex": 11}"#
    }

    /// An auth method.
    schema AuthMethod {
        ..listed: ListedAuthMethod,
        "Config" config: Value = "The validation settings, exactly as they were written. See `JwtConfig`.",
        example = r#"{"Name": "ci", "Type": "jwt", "Config": "@JwtConfig", "CreateIndex": 11, "ModifyIndex": 11}"#
    }

    /// The settings with which an auth method validates JWTs. It needs exactly one key source.
    schema JwtConfig {
        "JWTValidationPubKeys"? jwt_validation_pub_keys: Vec<String> =
            "A [key source](../guide/login.md): public keys in PEM format.",
        "JWKSURL"? jwks_url: String = "A key source: the URL of a key set.",
        "OIDCDiscoveryURL"? oidc_discovery_url: String = "A key source: the URL of an OIDC issuer.",
        "JWKSCACert"? jwks_ca_cert: String = "Replaces the system's CAs for `JWKSURL`.",
        "OIDCDiscoveryCACert"? oidc_discovery_ca_cert: String = "Replaces the system's CAs for `OIDCDiscoveryURL`.",
        "ClaimMappings"? claim_mappings: BTreeMap<String, String> = "The names of claims in binding rules.",
        "ListClaimMappings"? list_claim_mappings: BTreeMap<String, String> = "The same, for claims that are lists.",
        "JWTSupportedAlgs"? jwt_supported_algs: Vec<String> =
            "`RS256` (default), `RS384`, `RS512`, `PS256`, `PS384`, `PS512` (2,048 to 8,192 bits), `ES256`, `ES384`, \
             `EdDSA` (Ed25519).",
        "BoundIssuer"? bound_issuer: String = "The required `iss`.",
        "BoundAudiences"? bound_audiences: Vec<String> =
            "`aud` must contain one entry. An empty list forbids `aud`, or accepts any with `OIDCDiscoveryURL`.",
        "ClockSkewLeeway"? clock_skew_leeway: Value as "duration | integer" =
            "The tolerance around `nbf` and `exp` (60 s).",
        "ExpirationLeeway"? expiration_leeway: Value as "duration | integer" =
            "The lifetime without `exp`, from the later of `iat` and `nbf` (150 s).",
        "NotBeforeLeeway"? not_before_leeway: Value as "duration | integer" =
            "The lifetime before `exp`, without `iat` and `nbf` (150 s).",
        example = r#"{"ClaimMappings": {"sub": "name"}, "JWTSupportedAlgs": ["EdDSA"], "JWTValidationPubKeys":
            ["-----BEGIN PUBLIC KEY-----\nMCowBQYDK2VwAyEA3bn58Sw6xXIbUW4q2A+IcXy5xHzfK5c6MxCB+DIalEc=\n-----END PUBLIC KEY-----\n"]}"#
    }

    /// A binding rule to create or replace.
    schema BindingRuleDefinition {
        "AuthMethod" auth_method: String = "The name of the auth method.",
        "BindType" bind_type: String as "'service' | 'node' | 'role' | 'policy' | 'templated-policy'" =
            "The kind of permission to grant.",
        "BindName" bind_name: String = "The name to grant.",
        "BindVars"? bind_vars: Option<BindVars> = "An object with the `Name` for a template.",
        "Selector"? selector: String = "A filter on the mapped claims (all logins).",
        "Description"? description: String = "Free text.",
        example = r#"{"AuthMethod": "ci", "BindType": "service", "BindName": "${value.name}"}"#
    }

    /// The variables of a templated policy.
    schema BindVars {
        "Name" name: String = "The name of the service or node.",
    }

    /// A binding rule.
    schema BindingRule {
        ..definition: BindingRuleDefinition,
        "ID" id: String = "The UUID.",
        "CreateIndex" create_index: u64 = "The index of the write that created the rule.",
        "ModifyIndex" modify_index: u64 = "The index of the last write that changed the rule.",
        example = r#"{"ID": "000ed53c-e2d3-e7e6-31a5-c19bc3518a3d", "AuthMethod": "ci", "BindType": "service",
            "BindName": "${value.name}", "Selector": "", "Description": "", "CreateIndex": 12, "ModifyIndex": 12}"#
    }

    /// A request to exchange a JWT for a token.
    schema Login {
        "AuthMethod" auth_method: String = "The name of the auth method.",
        "BearerToken" bearer_token: String = "The JWT.",
        "Meta"? meta: BTreeMap<String, String> = "Metadata for the token's description.",
        example = r#"{"AuthMethod": "ci", "BearerToken": "HEADER.CLAIMS.SIGNATURE"}"#
    }
}
