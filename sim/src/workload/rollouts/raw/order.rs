//! Generates remote execution jobs for a test client that writes them directly to the KV store. Each job comes with the
//! result that is expected from the agent.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use lictor_core::api::agent::{CheckDefinition, ServiceDefinition};
use lictor_core::api::exec::{NamedCommand, Parameter};
use lictor_core::api::kv::PutMode;
use lictor_core::api::{Request, event, kv};
use lictor_core::config::Config;
use lictor_core::exec::child::Ended;
use lictor_core::exec::layout::{CommandSpec, Malformed};
use lictor_core::id::SessionId;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde_json::{Value, json};

use super::peer;
use crate::kernel::host::FROM_FILE;
use crate::kernel::rng::RngExt as _;

/// The limit on the output of one command.
pub(super) const OUTPUT_BYTES: usize = 300_000;
/// The host on which the health check of [`GATED`] always passes. One other host runs the service, and the check never
/// passes there.
pub(super) const HEALTHY_HOST: usize = 0;
const UNHEALTHY_HOST: usize = 1;
/// The service that must become healthy after a job with a health gate. The name starts with `many-` because runs with
/// access control require that prefix for services in configuration files.
const GATED: &str = "many-gate";
/// The address of the health check of [`GATED`].
pub(super) const CHECK_ADDRESS: &str = "exec.gate:80";

/// The name of the command that the agents define in their configuration.
const COMMAND: &str = "deploy";
const COMMAND_TIMEOUT: Duration = Duration::from_secs(2);

/// Configures an agent with the named command that jobs run. Some agents also get a service whose health the jobs wait
/// for.
pub(super) fn configure(host: usize, config: &mut Config) {
    let parameter = |pattern: &str, values: &[&str], default: Option<&str>| {
        let mut parameter = Parameter::default();
        (parameter.pattern, parameter.default) = (pattern.to_owned(), default.map(str::to_owned));
        parameter.values = values.iter().map(|value| (*value).to_owned()).collect();
        parameter
    };
    let mut command = NamedCommand::default();
    command.args = ["run", "--to={{to}}!", "{{mode}}", "{{a}}{{b}}", "{{.Names}}"].map(str::to_owned).into();
    command.timeout = Some(COMMAND_TIMEOUT);
    command.params.extend([
        ("to".to_owned(), parameter("[0-9]|-[a-z]", &[], None)),
        ("mode".to_owned(), parameter("", &["safe", "-f"], Some("safe"))),
        ("a".to_owned(), parameter("[ -~]*", &[], Some(""))),
        ("b".to_owned(), parameter("-?x", &[], Some("x"))),
    ]);
    config.exec.commands.defined.insert(COMMAND.to_owned(), command);
    config.exec.output_bytes = OUTPUT_BYTES as u64;
    if host <= UNHEALTHY_HOST {
        let (tcp, interval) = (CHECK_ADDRESS.to_owned(), Duration::from_secs(2));
        config.local.definitions.services.push(ServiceDefinition {
            id: format!("{FROM_FILE}gate"),
            name: GATED.to_owned(),
            checks: vec![CheckDefinition { tcp, interval, ..CheckDefinition::default() }],
            ..ServiceDefinition::default()
        });
    }
}

/// What an agent must do with a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The agent starts this command, and adds these variables to the job's usual environment.
    Run(CommandSpec, Vec<(String, String)>),
    /// The agent acknowledges the job but refuses to run it.
    Refuse,
    Malformed(Malformed),
    /// The job's key does not exist.
    Missing,
    /// The node's `ack` key exists already. The field is the verdict without that key.
    Known(Box<Self>),
}

/// A job, and the behaviour of its command.
#[derive(Clone, Debug)]
pub(super) struct Order {
    pub(super) session: SessionId,
    /// The common prefix of the job's keys.
    pub(super) root: String,
    pub(super) value: Value,
    pub(super) verdict: Verdict,
    /// The interval of the heartbeats.
    pub(super) wait: Duration,
    /// The effective timeout: the job's timeout or the named command's timeout, whichever is shorter.
    pub(super) timeout: Option<Duration>,
    pub(super) health_timeout: Option<Duration>,
    pub(super) output_bytes: usize,
    /// How the command ends, or `None` if it runs until it receives a signal.
    pub(super) end: Option<Ended>,
    /// The exit code after SIGTERM, or `None` if the command ignores that signal.
    pub(super) after_terminate: Option<Ended>,
}

impl Order {
    /// Generates a job for the agent on `host`, and the requests that submit it.
    pub(super) fn draw(rng: &mut Rng, session: SessionId, host: usize, config: &Config) -> (Self, Vec<Request>) {
        let streams = rng.one_in(2);
        let (wait, interval) = *rng.pick(&[(0, 2_000), (900, 900), (9_000, 9_000), (9_000, 9_000), (1, 100)]);
        let exited = |code| Some(Ended::Exited { code });
        let failed = Some(Ended::Failed { reason: "no such file".to_owned() });
        let sizes = [OUTPUT_BYTES, OUTPUT_BYTES + 1, OUTPUT_BYTES + 50_000, 100_000, 9_000];
        let is_large = streams && config.exec.direct_after < 10_000 && interval > 100;
        let mut order = Self {
            session,
            root: format!("_rexec/{session}/"),
            value: json!({ "Command": "raw", "Wait": wait * 1_000_000_u64, "Details": !rng.one_in(3) }),
            verdict: Verdict::Run(CommandSpec::Command("raw".to_owned()), Vec::new()),
            wait: Duration::from_millis(interval),
            timeout: rng.one_in(4).then(|| Duration::from_millis(*rng.pick(&[400, 3_000]))),
            health_timeout: None,
            output_bytes: *rng.pick(if is_large { &sizes } else { &[0, 10, 4_096, 9_000, 70_000] }),
            end: rng.pick(&[exited(Some(0)), exited(Some(0)), exited(Some(3)), exited(None), failed, None]).clone(),
            after_terminate: rng.pick(&[exited(None), exited(Some(0)), None]).clone(),
        };
        if let Some(timeout) = order.timeout {
            order.value["Timeout"] = json!(timeout.as_nanos() as u64);
        }
        if streams {
            let (id, address) = (session.0.simple().to_string(), peer::ADDRESS.to_string());
            order.value["Inbox"] = json!({ "ID": id, "Peer": id, "Address": address });
        }
        let mut is_named = false;
        match rng.below(8) {
            0..3 => {
                order.make_named(rng);
                is_named = true;
            }
            3 | 4 => order.add_gate(rng, host, config),
            _ => {}
        }
        let mut announced = order.value.to_string();
        if rng.one_in(5) {
            order.spoil(rng, is_named);
            if rng.one_in(2) && order.value["Name"] != COMMAND {
                announced = order.value.to_string();
            }
        }
        let requests = order.requests(rng, &config.name, is_named.then_some(announced));
        (order, requests)
    }

    pub(super) fn has(&self, field: &str) -> bool {
        self.value.get(field).is_some_and(|value| *value != false)
    }

    fn make_named(&mut self, rng: &mut Rng) {
        let cases: [(&[_], _); 11] = [
            (&[("to", "7")], true),
            (&[("to", "-x"), ("mode", "-f")], true),
            (&[("to", "7"), ("a", "{{to}} $y"), ("b", "-x")], true),
            (&[("to", "7"), ("mode", "safe"), ("a", "x-")], true),
            (&[("to", "7"), ("b", "-x")], false),
            (&[("to", "7"), ("a", "-a")], false),
            (&[], false),
            (&[("to", "7-x")], false),
            (&[("to", "7"), ("mode", "fast")], false),
            (&[("to", "7"), ("c", "1")], false),
            (&[("to", "7"), ("a", "\n")], false),
        ];
        let (given, is_valid) = *rng.pick(&cases);
        self.root = format!("_rexec/named/{COMMAND}/{}/", self.session);
        self.value["Name"] = json!(COMMAND);
        self.value["Params"] = given.iter().map(|(name, value)| (*name, *value)).collect();
        self.timeout = Some(self.timeout.map_or(COMMAND_TIMEOUT, |timeout| timeout.min(COMMAND_TIMEOUT)));
        let value = |name, default| given.iter().find(|(other, _)| *other == name).map_or(default, |(_, value)| *value);
        let (to, mode, a, b) = (value("to", ""), value("mode", "safe"), value("a", ""), value("b", "x"));
        let args = ["run", &format!("--to={to}!"), mode, &format!("{a}{b}"), "{{.Names}}"].map(str::to_owned);
        let variables = [("COMMAND", COMMAND), ("PARAM_A", a), ("PARAM_B", b), ("PARAM_MODE", mode), ("PARAM_TO", to)];
        let variables = variables.map(|(name, value)| (format!("LICTOR_{name}"), value.to_owned()));
        self.verdict =
            if is_valid { Verdict::Run(CommandSpec::Program(args.into()), variables.into()) } else { Verdict::Refuse };
    }

    fn add_gate(&mut self, rng: &mut Rng, host: usize, config: &Config) {
        let service = *rng.pick(&[GATED, GATED, "Many-Gate", "many-rollout"]);
        let registered = config.local.definitions.services.iter().find(|it| it.name.eq_ignore_ascii_case(service));
        if registered.is_none_or(|service| service.checks.is_empty()) {
            self.verdict = Verdict::Refuse;
        }
        let limit = Duration::from_secs(if host == HEALTHY_HOST { 20 } else { 3 });
        self.health_timeout = Some(limit);
        (self.value["WaitHealthy"], self.value["HealthTimeout"]) = (json!(service), json!(limit.as_nanos() as u64));
        if !rng.one_in(4) {
            self.end = Some(Ended::Exited { code: Some(0) });
        }
    }

    /// Changes the job so that the agent must not acknowledge it.
    fn spoil(&mut self, rng: &mut Rng, is_named: bool) {
        let (field, value, verdict) = match (rng.below(5), is_named) {
            (0, _) => return self.verdict = Verdict::Missing,
            (1, _) => return self.verdict = Verdict::Known(Box::new(self.verdict.clone())),
            (2, false) => ("Command", json!(""), Malformed::NoCommand),
            (_, false) => ("Name", json!(COMMAND), Malformed::NotAuthorized),
            (2, true) => ("Later", json!(1), Malformed::NotAuthorized),
            (3, true) => ("Name", json!("other"), Malformed::NotAuthorized),
            (_, true) => ("Name", Value::Null, Malformed::NotAuthorized),
        };
        (self.value[field], self.verdict) = (value, Verdict::Malformed(verdict));
    }

    /// Returns the requests that write the job and fire its event. If the job runs a named command, the event carries
    /// the SHA-256 hash of `announced`.
    fn requests(&self, rng: &mut Rng, node: &str, announced: Option<String>) -> Vec<Request> {
        let session = self.session.to_string();
        let put = |rest: &str, value: String| {
            let (key, mode) = (format!("{}{rest}", self.root).into(), PutMode::Acquire(session.clone()));
            Request::from(kv::Request::Put { key, value: value.into(), flags: 0, mode })
        };
        let (name, payload) = match announced {
            Some(job) => {
                let digest = BASE64_STANDARD.encode(ring::digest::digest(&ring::digest::SHA256, job.as_bytes()));
                (format!("_lictor-run:{COMMAND}"), json!({ "Session": session, "SHA256": digest }))
            }
            None => ("_rexec".to_owned(), json!({ "Prefix": "_rexec", "Session": session })),
        };
        let (payload, node_filter) = (payload.to_string().into(), format!("^{node}$"));
        let fire = event::Request::Fire(event::Event { name, payload, node_filter, ..event::Event::default() });
        let mut requests = Vec::new();
        requests.extend((self.verdict != Verdict::Missing).then(|| put("job", self.value.to_string())));
        requests.extend(matches!(self.verdict, Verdict::Known(_)).then(|| put(&format!("{node}/ack"), String::new())));
        requests.extend(std::iter::repeat_n(Request::from(fire), if rng.one_in(4) { 2 } else { 1 }));
        requests
    }
}
