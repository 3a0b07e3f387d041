//! Enrolls an agent from `LICTOR_JOIN_TOKEN` before it starts.

use std::time::Duration;

use lictor_core::api::enrollment::Role;
use lictor_core::enrollment::JoinToken;
use lictor_core::renewal::enrollment_pause;
use lictor_core::rng::Rng;
use lictor_runtime::identity::{Folder, Identity};
use lictor_runtime::renewal::{Applicant, Refusal, enroll, has_log, refusal};
use lictor_runtime::{DataDir, random_seed};
use tokio::time::{Instant, sleep, timeout};

use crate::log::console::say;
use crate::plan::Plan;
use crate::plan::enrollment::is_same_name;
use crate::settings::{PartialConfig, Secrets};

/// How long the start waits to learn whether the cluster still knows an existing identity.
const INQUIRY_TIMEOUT: Duration = Duration::from_secs(5);

/// How long an agent with a refused identity tries to enroll before it starts anyway, and tries in the background.
const REENROLLMENT_TIMEOUT: Duration = Duration::from_secs(30);

/// The interval at which an unchanged failure is printed again.
const REMINDER: Duration = Duration::from_mins(1);

/// Enrolls the agent if it has a join token, and no identity or a refused one. Returns whether it has enrolled. Blocks
/// until a server has answered. A signal may end the process meanwhile, because enrollment tolerates a crash.
pub(super) fn run(plan: &Plan, secrets: &Secrets) -> Result<bool, String> {
    let Some(enrollment) = plan.enrollment.as_ref().filter(|_| secrets.has_join_token()) else { return Ok(false) };
    let Some(data_dir) = &plan.data_dir else { return Ok(false) };
    if let Some(why) = &plan.start_error {
        return Err(why.clone());
    }
    let lock = plan.node_id.map_or_else(|| DataDir::open(data_dir), |id| DataDir::open_as(data_dir, id));
    let _lock = lock.map_err(|error| error.to_string())?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.map_err(|error| error.to_string())?;

    let folder = &enrollment.folder;
    let enrolled = match Identity::load(folder).map_err(|error| error.to_string())? {
        // Nothing shows to which cluster the log belongs.
        None if has_log(data_dir) => Err(format!(
            "cannot enroll: {} has a raft log, but no identity. Run `lictor enroll` if the log is from the join \
             token's cluster, or else empty the directory",
            data_dir.display()
        )),
        None => runtime.block_on(enroll_with_retries(plan, folder, secrets, None)).map(|()| true),
        Some(identity) => Ok(runtime.block_on(replace_if_refused(plan, &identity, secrets))),
    };
    runtime.shutdown_timeout(crate::running::CLEANUP_TIMEOUT);
    enrolled
}

/// Enrolls again if the cluster refuses `identity`. This precedes the start, which would make the name a live member's.
async fn replace_if_refused(plan: &Plan, identity: &Identity, secrets: &Secrets) -> bool {
    // An enrolled agent does not need its join token, whose file may be gone.
    let Ok(token) = secrets.join_token() else { return false };
    let inquiry = timeout(INQUIRY_TIMEOUT, refusal(identity, &token)).await;
    let Ok(Some(Refusal { why, objection })) = inquiry else { return false };
    if let Some(objection) = objection {
        say(&format!("==> WARNING: starting with the present identity: {objection}"));
        return false;
    }
    say(&format!("==> The cluster refuses this machine's identity: {why}"));
    let deadline = Instant::now() + REENROLLMENT_TIMEOUT;
    let enrolled = enroll_with_retries(plan, identity.folder(), secrets, Some(Replacement { token, deadline })).await;
    enrolled.inspect_err(|why| say(&format!("==> WARNING: starting with the refused identity: {why}"))).is_ok()
}

/// The limits of an attempt to replace an identity.
struct Replacement {
    /// The join token that was checked against the identity. A newer one in the file may be another cluster's.
    token: JoinToken,
    deadline: Instant,
}

async fn enroll_with_retries(
    plan: &Plan,
    folder: &Folder,
    secrets: &Secrets,
    replacement: Option<Replacement>,
) -> Result<(), String> {
    let given = &plan.given.0;
    let applicant =
        Applicant { name: &plan.core.name, wants_server: given.server, addresses: plan.certified_addresses() };
    let mut rng = Rng::seeded(random_seed());
    let mut attempts = 0;
    let mut printed: Option<(String, Instant)> = None;
    loop {
        let token = match &replacement {
            Some(replacement) => replacement.token.clone(),
            // The file may have received a newer token.
            None => secrets.join_token()?,
        };
        check_settings(given, &token)?;
        let error = match enroll(folder, &token, &applicant).await {
            Ok(credentials) => {
                let role = if credentials.is_server { "a server" } else { "a client agent" };
                say(&format!("==> Enrolled {} as {role} of datacenter {}", credentials.name, credentials.datacenter));
                return Ok(());
            }
            Err(error) => error,
        };

        let is_late = replacement.as_ref().is_some_and(|replacement| replacement.deadline <= Instant::now());
        if is_late || (error.is_final && !error.is_name_live) {
            return Err(format!("cannot enroll: {error}"));
        }
        let why = error.to_string();
        if printed.as_ref().is_none_or(|(before, at)| *before != why || at.elapsed() >= REMINDER) {
            say(&format!("==> Cannot enroll yet, and will retry: {why}"));
            printed = Some((why, Instant::now()));
        }
        sleep(enrollment_pause(&mut attempts, &mut rng)).await;
    }
}

/// Fails if the agent could not start with the identity that `token` yields, so that no use is wasted.
fn check_settings(given: &PartialConfig, token: &JoinToken) -> Result<(), String> {
    for (key, setting, wanted) in
        [("datacenter", &given.datacenter, &token.datacenter), ("domain", &given.domain, &token.domain)]
    {
        if let Some(setting) = setting.as_deref().filter(|setting| !is_same_name(setting, wanted)) {
            return Err(format!("{key} is {setting:?}, but the join token is for {wanted:?}: remove the setting"));
        }
    }
    match (given.server, token.role) {
        (Some(true), Role::Client) => {
            Err("this agent is a server, but its join token is for client agents: create one with `lictor join-token \
                 create -server`"
                .to_owned())
        }
        (Some(false), Role::Server) => {
            Err("server is false, but the join token is for servers: create one without -server".to_owned())
        }
        _ => Ok(()),
    }
}
