//! The JSON objects for join tokens, enrolled machines and CA rotation.

use std::fmt;

use serde::{Deserialize, Serialize};

objects! {
    /// The settings of a new join token.
    #[must_use]
    struct NewJoinToken as "JoinTokenDefinition" {
        /// The role of the machines that the token enrolls (`client`).
        "Role"? role: String as "'client' | 'server'",
        /// The number of machines that the token enrolls (1).
        "Uses"? uses: Option<u64>,
        /// The lifetime (`1h`).
        "TTL"? [Option<Nanos>] ttl: String,
        /// Lets the machines run named commands.
        "Exec"? exec: bool,
        example = r#"{"Role": "client", "Uses": 2, "TTL": "10m"}"#
    }

    /// A join token, without its secret.
    struct JoinToken / JoinTokenJson {
        /// The UUID, which is not a secret.
        "ID" id: String => Uuid,
        /// The role of the machines that the token enrolls.
        "Role" role: String as "'client' | 'server'",
        /// The number of uses that the token was created with.
        "Uses" uses: u32,
        /// The number of remaining uses.
        "UsesLeft" uses_left: u32,
        /// The end of the lifetime.
        "ExpirationTime" expiration_time: String as "time",
        /// Whether the machines may run named commands.
        "Exec" exec: bool,
        /// The fingerprint of the CA that the token pins.
        "Authority" authority: String,
    }

    /// A new join token.
    struct CreatedJoinToken / CreatedJoinTokenJson {
        ..listed: JoinToken => JoinTokenJson,
        /// The text for `lictor enroll`. It contains the secret, and cannot be read again.
        "Token" token: JoinTokenText as "string" => String,
    }

    /// The CAs of a datacenter.
    struct Authorities / AuthoritiesJson {
        /// A counter that rises with each rotation step.
        "Generation" generation: u64,
        /// The phase of the rotation: `trusting` after the step `begin`, `issuing` after `issue`, and otherwise `stable`.
        "Phase" phase: String as "'stable' | 'trusting' | 'issuing'" => &'static str,
        /// The CA that signs certificates.
        "Current" current: Authority => AuthorityJson,
        /// The CA that is trusted but does not sign yet.
        "Next"? next: Option<Authority> => Option<AuthorityJson>,
        /// The CA that is still trusted but has stopped signing.
        "Previous"? previous: Option<Authority> => Option<AuthorityJson>,
    }

    /// A certificate authority (CA).
    struct Authority / AuthorityJson {
        /// The SHA-256 hash of the certificate in DER format, in hexadecimal.
        "Fingerprint" fingerprint: String,
        /// The certificate, in PEM format.
        "Certificate" certificate: String,
    }

    /// The CAs and the enrolled machines of a datacenter.
    struct EnrollmentState / EnrollmentStateJson<'a> {
        ..authorities: Authorities => AuthoritiesJson,
        /// The enrolled machines, sorted by name.
        "Machines" machines: Vec<Machine> => Vec<MachineJson<'a>>,
        /// The usable join tokens that the current rotation, or else the next one, invalidates when it ends.
        "EndangeredTokens" endangered_tokens: Vec<JoinToken> => Vec<JoinTokenJson>,
        /// The obstacles to the next step. In the phase `stable`, the obstacles that a rotation would meet.
        "Obstacles" obstacles: Vec<RotationObstacle> => Vec<RotationObstacleJson<'a>>,
    }

    /// An enrolled machine, with the credentials that it has last reported.
    struct Machine / MachineJson<'a> {
        /// The node name.
        "Node" node: String => &'a str,
        /// The role.
        "Role" role: String as "'client' | 'server'",
        /// The state in gossip, or `absent` if the machine is not a member.
        "Status" status: String as "'alive' | 'leaving' | 'left' | 'failed' | 'absent'" => &'static str,
        /// Whether the machine may run named commands.
        "Exec" exec: bool,
        /// The ID of the join token that enrolled the machine. The first server has none.
        "JoinToken"? join_token: Option<String> => Option<Uuid>,
        /// The `AccessorID` of the machine's agent token.
        "AccessorID" accessor_id: String => Uuid,
        /// The fingerprint of the CA that signed the machine's certificate.
        "Issuer" issuer: String,
        /// The fingerprints of the CAs that the machine trusts.
        "Trusted" trusted: Vec<String>,
        /// The fingerprints of the CAs whose keys the machine holds.
        "Keys" keys: Vec<String>,
        /// The time since the last renewal, on a clock that the leader advances about once an hour.
        "SinceRenewal" since_renewal: String as "duration",
    }

    /// A reason why the next step of a CA rotation must wait.
    struct RotationObstacle / RotationObstacleJson<'a> {
        /// The kind of obstacle.
        "Kind" kind: String as "'behind' | 'lacks-key' | 'failed' | 'not-enrolled' | 'datacenter'" => &'static str,
        /// The name of the member or datacenter.
        "Name" name: String => &'a str,
        /// Whether `Force` overrides the obstacle. The other obstacles disappear when live machines renew.
        "CanBeForced" can_be_forced: bool,
        /// The problem and its remedy.
        "Text" text: String,
    }

    /// A step of a CA rotation.
    schema RotationStep {
        "Step" step: String as "'begin' | 'issue' | 'retire'" =
            "`begin` creates and trusts a new CA, `issue` lets it sign, and `retire` stops trusting the old CA.",
        "Generation" generation: u64 = "The `Generation` that the caller has read.",
        "Force"? force: bool = "Ignores failed members, members that are not enrolled, and other datacenters.",
        example = r#"{"Step": "begin", "Generation": 1}"#
    }
}

/// The text of a join token. `Debug` does not show it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct JoinTokenText(pub String);

plain_field!(JoinTokenText);

impl fmt::Debug for JoinTokenText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<hidden>")
    }
}
