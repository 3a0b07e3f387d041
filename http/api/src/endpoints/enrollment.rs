//! The routes for join tokens, enrolled machines and CA rotation.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use lictor_core::api::acl::Permission;
use lictor_core::api::agent::MemberStatus;
use lictor_core::api::enrollment::{
    Answer, Authorities, Authority, CreatedToken, DEFAULT_TOKEN_TTL, Fingerprint, JoinToken, MachineState, Obstacle,
    Phase, Request, Role, Rotation, State, Step, TokenSpec,
};
use lictor_core::{duration, enrollment};
use uuid::Uuid;

use super::acl::json::time;
use crate::form::{Form, Parsed, Parsing, ServerTask, Shape, decoded};
use crate::response::{self, HttpResponse, Refusal, Target};
use crate::schema::{self, Body};
use crate::types::{
    AuthoritiesJson, AuthorityJson, CreatedJoinTokenJson, EnrollmentStateJson, JoinTokenJson, MachineJson,
    RotationObstacleJson,
};

/// The number of bytes that one line of a PEM file encodes.
const PEM_LINE_BYTES: usize = 48;

pub(crate) fn create_token(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let body = form.body()?;
    let body = if body.trim_ascii().is_empty() { "{}".into() } else { body };
    form.call(Request::CreateToken(decoded(&body, token_spec)??), Shape::Json)
}

/// Decodes a new token's settings. The engine checks their limits, so a number that does not fit its type is replaced
/// by one that is out of bounds.
fn token_spec(fields: Body<'_, schema::NewJoinToken>) -> Result<TokenSpec, Refusal> {
    let uses = fields.uses().map_or(1, |uses| u32::try_from(uses).unwrap_or(u32::MAX));
    let ttl = fields.ttl().map_or(DEFAULT_TOKEN_TTL, |nanos| Duration::from_nanos(nanos.try_into().unwrap_or(0)));
    let exec = fields.exec();
    let role = match &*fields.role() {
        "" | "client" => Role::Client,
        "server" => Role::Server,
        _ => return Err(Refusal::bad_request("the Role of a join token must be \"client\" or \"server\"")),
    };
    Ok(TokenSpec { role, uses, ttl, exec })
}

pub(crate) fn tokens(form: Form<'_>) -> Parsing {
    form.check_method()?;
    form.call(Request::ListTokens, Shape::Json)
}

pub(crate) fn delete_token(form: Form<'_>) -> Parsing {
    form.check_method()?;
    // The error does not quote the name, which could be the token's text.
    let id = Uuid::try_parse_ascii(form.name).map_err(|_| {
        Refusal::bad_request("the ID of a join token is a UUID: `lictor join-token list` shows the IDs")
    })?;
    form.call(Request::DeleteToken { id }, Shape::Json)
}

pub(crate) fn state(form: Form<'_>) -> Parsing {
    form.check_method()?;
    form.call(Request::ReadState, Shape::Json)
}

pub(crate) fn rotate(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let read = |fields: Body<'_, schema::RotationStep>| (fields.step(), fields.generation(), fields.force());
    let (step, generation, force) = decoded(&form.body()?, read)?;
    if generation == 0 {
        return Err(Refusal::bad_request("Generation is missing: read it from /v1/operator/enrollment").into());
    }

    let step = match &*step {
        // The first step creates a key, which the engine must never see.
        "begin" => return Ok(Parsed::Server(Some(Permission::WriteAcl), ServerTask::BeginRotation { generation })),
        "issue" => Step::Issue,
        "retire" => Step::Retire,
        _ => return Err(Refusal::bad_request("Step must be \"begin\", \"issue\" or \"retire\"").into()),
    };
    form.call(Request::Rotate(Rotation { step, generation, force }), Shape::Json)
}

/// Converts an answer about enrollment to an HTTP response. Grants hold a machine's secrets, and are never rendered.
#[must_use]
pub fn respond(answer: &Answer, target: Target<'_>) -> HttpResponse {
    match answer {
        Answer::TokenCreated(created) => response::json(&CreatedJoinTokenJson::from(created), target),
        Answer::Tokens(tokens) => response::json(&tokens.iter().map(JoinTokenJson::from).collect::<Vec<_>>(), target),
        Answer::State(state) => response::json(&EnrollmentStateJson::from(state), target),
        Answer::Rotated(rotated) => response::json(&AuthoritiesJson::from(&rotated.authorities), target),
        Answer::Granted(_) | Answer::Local(_) => {
            response::plain(StatusCode::INTERNAL_SERVER_ERROR, response::NO_REPRESENTATION)
        }
    }
}

impl From<&JoinToken> for JoinTokenJson {
    fn from(token: &JoinToken) -> Self {
        Self {
            id: token.id,
            role: token.role.to_string(),
            uses: token.uses,
            uses_left: token.uses_left,
            expiration_time: time(Duration::from_secs(token.expires.as_secs())),
            exec: token.exec,
            authority: token.pin.to_string(),
        }
    }
}

impl From<&CreatedToken> for CreatedJoinTokenJson {
    fn from(created: &CreatedToken) -> Self {
        let text = enrollment::JoinToken::from_created(created, &created.domain);
        Self { listed: JoinTokenJson::from(&created.token), token: text.encode() }
    }
}

impl From<&Authority> for AuthorityJson {
    fn from(authority: &Authority) -> Self {
        let lines: Vec<_> = authority.certificate.chunks(PEM_LINE_BYTES).map(|line| STANDARD.encode(line)).collect();
        Self {
            fingerprint: authority.fingerprint().to_string(),
            certificate: format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n")),
        }
    }
}

impl From<&Authorities> for AuthoritiesJson {
    fn from(authorities: &Authorities) -> Self {
        Self {
            generation: authorities.generation,
            phase: match authorities.phase() {
                Phase::Stable => "stable",
                Phase::Trusting => "trusting",
                Phase::Issuing => "issuing",
            },
            current: AuthorityJson::from(&authorities.current),
            next: authorities.next.as_ref().map(AuthorityJson::from),
            previous: authorities.previous.as_ref().map(AuthorityJson::from),
        }
    }
}

impl<'s> From<&'s State> for EnrollmentStateJson<'s> {
    fn from(state: &'s State) -> Self {
        Self {
            authorities: AuthoritiesJson::from(&state.authorities),
            machines: state.machines.iter().map(MachineJson::from).collect(),
            endangered_tokens: state.endangered_tokens.iter().map(JoinTokenJson::from).collect(),
            obstacles: state.obstacles.iter().map(RotationObstacleJson::from).collect(),
        }
    }
}

impl<'s> From<&'s MachineState> for MachineJson<'s> {
    fn from(MachineState { machine, status, since_renewal }: &'s MachineState) -> Self {
        let texts = |fingerprints: &[Fingerprint]| fingerprints.iter().map(Fingerprint::to_string).collect();
        Self {
            node: &machine.name,
            role: machine.role.to_string(),
            status: match status {
                Some(MemberStatus::Alive) => "alive",
                Some(MemberStatus::Leaving) => "leaving",
                Some(MemberStatus::Left) => "left",
                Some(MemberStatus::Failed) => "failed",
                Some(MemberStatus::None) | None => "absent",
            },
            exec: machine.exec,
            join_token: Some(machine.join_token).filter(|id| !id.is_nil()),
            accessor_id: machine.accessor,
            issuer: machine.report.issuer.to_string(),
            trusted: texts(&machine.report.trusted),
            keys: texts(&machine.report.keys),
            since_renewal: duration::format(Duration::from_secs(since_renewal.as_secs())),
        }
    }
}

impl<'s> From<&'s Obstacle> for RotationObstacleJson<'s> {
    fn from(obstacle: &'s Obstacle) -> Self {
        let (kind, name) = match obstacle {
            Obstacle::Behind(name) => ("behind", name),
            Obstacle::LacksKey(name) => ("lacks-key", name),
            Obstacle::Failed(name) => ("failed", name),
            Obstacle::NotEnrolled(name) => ("not-enrolled", name),
            Obstacle::Datacenter(name) => ("datacenter", name),
        };
        Self { kind, name, can_be_forced: obstacle.can_be_forced(), text: obstacle.to_string() }
    }
}

#[cfg(test)]
mod tests {
    use lictor_core::api::enrollment::Secret;

    use super::*;
    use crate::routes::tests::parsed;
    use crate::types::CreatedJoinToken;

    #[test]
    fn join_token_defaults_to_one_client_agent_within_an_hour() {
        let request = |body| parsed("PUT acl/join-token", body).unwrap().request;
        let default = TokenSpec { role: Role::Client, uses: 1, ttl: Duration::from_hours(1), exec: false };
        assert_eq!(request(""), Request::CreateToken(default).into());

        let given = TokenSpec { role: Role::Server, uses: 2, ttl: Duration::from_mins(5), exec: true };
        let body = r#"{"Role": "server", "Uses": 2, "TTL": "5m", "Exec": true}"#;
        assert_eq!(request(body), Request::CreateToken(given).into());

        // A zero must reach the engine, which refuses it, instead of selecting the default.
        let empty = TokenSpec { uses: 0, ttl: Duration::ZERO, ..default };
        assert_eq!(request(r#"{"Uses": 0, "TTL": "0s"}"#), Request::CreateToken(empty).into());
    }

    #[test]
    fn malformed_requests_are_refused_without_quoting_them() {
        for (request, body) in [
            ("PUT acl/join-token", r#"{"Role": "hunter2"}"#),
            ("DELETE acl/join-token/lictor1_hunter2", ""),
            ("PUT operator/enrollment/rotate", r#"{"Step": "hunter2", "Generation": 1}"#),
            ("PUT operator/enrollment/rotate", r#"{"Step": "issue"}"#),
        ] {
            let (status, text) = parsed(request, body).unwrap_err();
            assert!(status == 400 && !text.contains("hunter2"), "{request}: {status} {text}");
        }
    }

    #[test]
    fn created_token_has_a_text_that_parses_and_that_debug_hides() {
        let created = CreatedToken {
            token: JoinToken { id: Uuid::max(), role: Role::Server, pin: Fingerprint([7; 32]), ..JoinToken::default() },
            secret: Secret([9; 32]),
            datacenter: "dc1".to_owned(),
            domain: "consul".to_owned(),
            servers: vec!["192.0.2.1:8300".parse().unwrap()],
        };
        let response = respond(&Answer::TokenCreated(created), Target::default());
        let decoded: CreatedJoinToken = serde_json::from_slice(response.body()).unwrap();

        let token = enrollment::JoinToken::parse(&decoded.token.0).unwrap();
        assert_eq!((token.id, token.role, token.pin), (Uuid::max(), Role::Server, Fingerprint([7; 32])));
        assert_eq!(token.servers, ["192.0.2.1:8300"]);
        assert!(!format!("{decoded:?}").contains(&decoded.token.0));
    }
}
