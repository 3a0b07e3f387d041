//! The checks of enrollment requests that depend on no state.

use super::{
    Authority, MAX_CERTIFICATE_BYTES, MAX_NAME_BYTES, MAX_REPORTED, MAX_TOKEN_TTL, MAX_TOKEN_USES, Refusal, Renewal,
    Request, Rotation, Step, TokenSpec,
};
use crate::duration;
use crate::time::Duration;

/// The size of an uncompressed point on the curve P-256.
const PUBLIC_KEY_BYTES: usize = 65;

impl Request {
    /// Checks the request's fields against their limits.
    pub(crate) fn validate(&self) -> Result<(), Refusal> {
        match self {
            Self::CreateToken(spec) | Self::SaveToken { spec, .. } => check_spec(spec),
            Self::Rotate(Rotation { step: Step::Begin(authority), .. }) => check_authority(authority),
            Self::Enroll(enrollment) => check_machine(&enrollment.name, &enrollment.public_key),
            Self::Renew(Renewal { name, report, .. }) => {
                check_name(name)?;
                let longest = report.trusted.len().max(report.keys.len());
                require(longest <= MAX_REPORTED, || format!("a machine may report at most {MAX_REPORTED} CAs"))
            }
            Self::ListTokens
            | Self::DeleteToken { .. }
            | Self::ReadState
            | Self::Rotate(_)
            | Self::ReadLocal
            | Self::DeleteMachine { .. } => Ok(()),
        }
    }
}

fn require(is_valid: bool, problem: impl FnOnce() -> String) -> Result<(), Refusal> {
    if is_valid { Ok(()) } else { Err(Refusal::Invalid(problem())) }
}

fn check_spec(spec: &TokenSpec) -> Result<(), Refusal> {
    let has_valid_uses = (1..=MAX_TOKEN_USES).contains(&spec.uses);
    require(has_valid_uses, || format!("a join token must have 1 to {MAX_TOKEN_USES} uses"))?;

    let has_valid_ttl = (Duration::from_secs(1)..=MAX_TOKEN_TTL).contains(&spec.ttl);
    require(has_valid_ttl, || {
        format!("a join token's lifetime must be between 1s and {}", duration::format(MAX_TOKEN_TTL))
    })
}

fn check_name(name: &str) -> Result<(), Refusal> {
    let is_valid = (1..=MAX_NAME_BYTES).contains(&name.len()) && !name.contains(char::is_control);
    require(is_valid, || {
        format!(
            "a node name must have 1 to {MAX_NAME_BYTES} bytes and no control characters: choose another with -node"
        )
    })
}

/// Checks the name and the public key of a new machine.
pub(crate) fn check_machine(name: &str, public_key: &[u8]) -> Result<(), Refusal> {
    check_name(name)?;
    let is_point = public_key.len() == PUBLIC_KEY_BYTES && public_key[0] == 4;
    require(is_point, || "a machine's key must be an ECDSA key on the curve P-256".to_owned())
}

/// Checks the size of a CA certificate.
pub(crate) fn check_authority(authority: &Authority) -> Result<(), Refusal> {
    let is_valid = (1..=MAX_CERTIFICATE_BYTES).contains(&authority.certificate.len());
    require(is_valid, || format!("a CA certificate must have 1 to {MAX_CERTIFICATE_BYTES} bytes in DER format"))
}
