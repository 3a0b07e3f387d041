//! The JSON objects for the TLS state of a datacenter's agents.

objects! {
    /// The results of one agent's TLS handshakes with the members of its datacenter.
    struct TlsStatus {
        /// The name of the agent that has made the handshakes.
        "Node" node: String,
        /// Whether no agent is hidden, and all listed agents are healthy.
        "Healthy" healthy: bool,
        /// Whether the token hides some agents.
        "Filtered" filtered: bool,
        /// The agents that have not left, sorted by name.
        "Agents" agents: Vec<AgentTls>,
    }

    /// The TLS state of one agent.
    struct AgentTls {
        /// The name.
        "Node" node: String,
        /// The IP address and port for connections between agents.
        "Address" address: String,
        /// Whether the agent is a server.
        "Server" server: bool,
        /// Whether the agent is known to have no problem.
        "Healthy" healthy: bool,
        /// The result: `ok`, `no-tls`, `unused`, `failed`, `no-answer` or `unchecked`.
        "Handshake" handshake: String,
        /// The explanation of the result, or an empty string.
        "Reason" reason: String,
        /// The name of the CA that has signed the agent's certificate, or an empty string.
        "Issuer" issuer: String,
        /// The name of the CA at which the agent's certificate chain ends, or an empty string.
        "RootCA" root_ca: String,
        /// The first expiry in the chain.
        "Expires"? expires: Option<String> as "time",
        /// Whether the certificate comes from `auto_encrypt`.
        "AutoEncrypt" auto_encrypt: bool,
        /// The names of the CAs that the agent trusts.
        "TrustedCAs" trusted_cas: Vec<String>,
        /// Whether the agent speaks the protocol of release 0.7 or an older one.
        "OldRelease" old_release: bool,
        /// The agent's own warnings about certificates.
        "Warnings" warnings: Vec<String>,
    }
}
