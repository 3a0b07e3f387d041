//! Checks how an agent runs jobs that a third-party client has written, without Lictor's coordinator or encoders.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use lictor_core::api::exec::NamedCommand;
use lictor_core::config::Exec;
use lictor_core::exec::child::{Action, Ended, Event};
use lictor_core::exec::layout::{CommandSpec, Malformed};
use lictor_core::exec::{JobEvent, RunnerOutput};
use lictor_core::id::RunId;
use lictor_core::rng::Rng;
use serde_json::{Value, json};

use super::runner::{Pool, QUIET_JOB, SECOND, STORED, absent, enabled, found, path_of};
use super::validation::parameter;
use crate::harness::cluster::millis;
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "exec/third-party-job";
const HOUR_NANOS: u64 = 3_600_000_000_000;

/// Returns the settings of an agent that defines the named command `deploy`.
fn with_deploy() -> Exec {
    let mut command = NamedCommand::default();
    command.args = ["run", "--to={{to}}!", "{{mode}}", "{{a}}{{b}}", "{{.Names}}"].map(str::to_owned).into();
    command.timeout = Some(SECOND * 2);
    command.params.extend([
        ("to".to_owned(), parameter("[0-9]|-[a-z]", &[], None)),
        ("mode".to_owned(), parameter("", &["safe", "-f"], Some("safe"))),
        ("a".to_owned(), parameter("[ -~]*", &[], Some(""))),
        ("b".to_owned(), parameter("-?x", &[], Some("x"))),
    ]);

    let mut options = enabled();
    options.commands.defined.insert("deploy".to_owned(), command);
    options
}

/// Announces a job, answers the agent's reads, and confirms its acknowledgement. Returns all outputs.
///
/// With `signed`, the event announces the command `deploy`, and carries the hash of that value.
fn submit(pool: &mut Pool, stored: &Value, signed: Option<&Value>) -> Vec<RunnerOutput> {
    let session = path_of(pool.job).session().to_string();
    let (name, payload) = match signed {
        Some(job) => {
            let digest = ring::digest::digest(&ring::digest::SHA256, job.to_string().as_bytes());
            ("_lictor-run:deploy", json!({ "Session": session, "SHA256": BASE64_STANDARD.encode(digest) }))
        }
        None => ("_rexec", json!({ "Prefix": "_rexec", "Session": session })),
    };

    pool.runner.handle_announcement(pool.now, name, payload.to_string().as_bytes());
    for reply in [found(&stored.to_string(), 1, None), absent(), STORED] {
        pool.answer(reply);
    }
    pool.outputs()
}

/// Checks that the outputs start this command. `variables` follow the two that every command gets.
fn expect_start(outputs: &[RunnerOutput], command: &CommandSpec, variables: &[(&str, &str)]) -> CheckOutcome {
    let session = path_of(1).session().to_string();
    let usual = [("NODE_NAME", "n1"), ("JOB_ID", session.as_str())];
    let env = usual.iter().chain(variables).map(|(name, value)| (format!("LICTOR_{name}"), (*value).to_owned()));
    let expected = Action::Start { id: RunId(1), order: command.clone(), credit: 64 << 10, env: env.collect() };

    same!(RULE, actions(outputs), [&expected], "the actions");
    Ok(())
}

fn actions(outputs: &[RunnerOutput]) -> Vec<&Action> {
    outputs.iter().filter_map(|it| if let RunnerOutput::Child(action) = it { Some(action) } else { None }).collect()
}

fn events(outputs: &[RunnerOutput]) -> Vec<&JobEvent> {
    outputs.iter().filter_map(|it| if let RunnerOutput::Event(event) = it { Some(event) } else { None }).collect()
}

/// Checks each form of a shell command.
pub(super) fn commands(rng: &mut Rng) -> CheckOutcome {
    let words = ["ls", "", "a b"];
    let cases = [
        (json!({ "Command": "ls -l", "Later": 1 }), CommandSpec::Command("ls -l".to_owned())),
        (json!({ "Args": words }), CommandSpec::Program(words.map(str::to_owned).into())),
        (json!({ "Script": "/wo=" }), CommandSpec::Script(b"\xff\n"[..].into())),
    ];
    for (job, command) in cases {
        let outputs = submit(&mut Pool::new(rng, with_deploy()), &job, None);
        expect_start(&outputs, &command, &[])?;
    }
    Ok(())
}

/// Checks the arguments, the environment and the timeout of a named command, and the rejection of unsafe parameters.
pub(super) fn named_commands(rng: &mut Rng) -> CheckOutcome {
    let cases = [
        (json!({ "to": "7" }), true),
        (json!({ "to": "-x", "mode": "-f" }), true),
        (json!({ "to": "7", "a": "{{to}} $y", "b": "-x" }), true),
        (json!({ "to": "7", "mode": "safe", "a": "x-" }), true),
        (json!({ "to": "7", "b": "-x" }), false),
        (json!({ "to": "7", "a": "-a" }), false),
        (json!({}), false),
        (json!({ "to": "7-x" }), false),
        (json!({ "to": "7", "mode": "fast" }), false),
        (json!({ "to": "7", "c": "1" }), false),
        (json!({ "to": "7", "a": "\n" }), false),
    ];
    for (params, is_valid) in cases {
        let timeout = millis(rng.between(1, 4_000));
        let nanos = timeout.as_nanos() as u64;
        let job = json!({ "Name": "deploy", "Params": params, "Wait": HOUR_NANOS, "Timeout": nanos });
        let mut pool = Pool::new(rng, with_deploy());
        let outputs = submit(&mut pool, &job, Some(&job));
        if !is_valid {
            let is_refused = matches!(events(&outputs)[..], [JobEvent::Failed { .. }]) && actions(&outputs).is_empty();
            require!(is_refused, RULE, "the parameters {params} lead to {outputs:?}");
            continue;
        }

        let to = params["to"].as_str().unwrap_or_default();
        let mode = params["mode"].as_str().unwrap_or("safe");
        let a = params["a"].as_str().unwrap_or_default();
        let b = params["b"].as_str().unwrap_or("x");
        let args = ["run", &format!("--to={to}!"), mode, &format!("{a}{b}"), "{{.Names}}"].map(str::to_owned);
        let variables = [("COMMAND", "deploy"), ("PARAM_A", a), ("PARAM_B", b), ("PARAM_MODE", mode), ("PARAM_TO", to)];
        expect_start(&outputs, &CommandSpec::Program(args.into()), &variables)?;
        pool.after(timeout.min(SECOND * 2), "Terminate")?;
    }
    Ok(())
}

/// Checks that an agent does not acknowledge a job that has no command, or that differs from its announcement.
pub(super) fn forgeries(rng: &mut Rng) -> CheckOutcome {
    let genuine = json!({ "Name": "deploy", "Params": { "to": "7" } });
    let extended = json!({ "Name": "deploy", "Params": { "to": "7" }, "Later": 1 });
    let renamed = json!({ "Name": "other", "Params": { "to": "7" } });
    let shell = json!({ "Name": null, "Command": "reboot" });
    let empty = json!({ "Command": "" });
    let cases = [
        (&empty, None, Malformed::NoCommand),
        (&genuine, None, Malformed::NotAuthorized),
        (&extended, Some(&genuine), Malformed::NotAuthorized),
        (&renamed, Some(&genuine), Malformed::NotAuthorized),
        (&renamed, Some(&renamed), Malformed::NotAuthorized),
        (&shell, Some(&genuine), Malformed::NotAuthorized),
        (&shell, Some(&shell), Malformed::NotAuthorized),
    ];
    for (stored, signed, expected) in cases {
        let mut pool = Pool::new(rng, with_deploy());
        let outputs = submit(&mut pool, stored, signed);

        let is_rejected = matches!(
            &outputs[..],
            [RunnerOutput::Request { .. }, RunnerOutput::Event(JobEvent::Malformed { why, .. })] if *why == expected
        );
        require!(is_rejected, RULE, "the job {stored}, announced as {signed:?}, leads to {outputs:?}");
        pool.expect_idle(0)?;
    }
    Ok(())
}

/// Checks the `exit` key. It has details only if the job asks for them, and if the exit code does not say everything.
pub(super) fn results(rng: &mut Rng) -> CheckOutcome {
    let exited = |code| Ended::Exited { code };
    let ends = [
        (exited(Some(0)), 0, "Succeeded", ""),
        (exited(Some(3)), 3, "Failed", ""),
        (exited(None), -1, "Failed", "a signal killed the command"),
        (Ended::Failed { reason: "no such file".to_owned() }, 255, "CouldNotStart", "no such file"),
    ];
    for (end, code, status, reason) in ends {
        for (has_details, has_timeout) in [(false, false), (false, true), (true, false), (true, true)] {
            let timeout = has_timeout.then_some(HOUR_NANOS);
            let job = json!({ "Command": "uptime", "Wait": HOUR_NANOS, "Details": has_details, "Timeout": timeout });
            let took = rng.below(5_000);
            let mut pool = Pool::running(rng, enabled(), &job.to_string())?;
            pool.pass(millis(took))?;
            pool.runner.handle_child(pool.now, RunId(1), Event::Ended(end.clone()));

            let stated = if reason.is_empty() { String::new() } else { format!(r#""Reason":"{reason}","#) };
            let is_explained = has_details && (has_timeout || !reason.is_empty());
            let value = match is_explained {
                true => format!("{code}\n{{\"Status\":\"{status}\",{stated}\"Millis\":{took}}}"),
                false => code.to_string(),
            };
            let notice = if code == 255 { "failed, " } else { "" };
            pool.expect(&format!("{notice}exit {value}"))?;
            pool.finish(code)?;
        }
    }

    // A command that handles SIGTERM has still timed out.
    let job = QUIET_JOB.replace('}', r#", "Details": true, "Timeout": 1000000000}"#);
    let mut pool = Pool::running(rng, enabled(), &job)?;
    pool.after(SECOND, "Terminate")?;
    let reason = "the command was terminated because it exceeded its timeout of 1s";
    pool.exit(0, &format!("failed, exit 124\n{{\"Status\":\"TimedOut\",\"Reason\":\"{reason}\",\"Millis\":1000}}"))?;
    pool.finish(124)
}
