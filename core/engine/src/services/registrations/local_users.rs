//! Decides which users of the agent's machine may run commands through the HTTP API, if no setting decides it.
//!
//! Without default deny, a token does not separate the users of a machine. The driver therefore finds the user at the
//! other end of the connection, and [`CommandPolicy`] judges that user.

use super::definition::{mark_unprivileged, runs_program};
use crate::api::Request;
use crate::api::agent::{self, CheckDefinition};
use crate::api::event;
use crate::api::exec::NAMED_EVENT_PREFIX;
use crate::config::{ApiScripts, Config, Local};

const DISABLED: &str = "Scripts are disabled on this agent from remote calls, as they were before the migration from \
    Consul; to enable, configure 'enable_script_checks' to true";
const OTHER_USER: &str = "Script checks can only be registered by the agent's own user or root: set \
    enable_script_checks to true to allow other users";
const UNKNOWN_USER: &str = "Script checks can only be registered by the agent's own user or root, and the agent cannot \
    identify the caller: connect directly through a Unix socket, or set enable_script_checks to true to allow all users";
const EXEC_IN_DEV: &str = "In development mode, remote execution is only for callers that the agent identifies as its \
    own user or root: set disable_remote_exec to false to allow all users";

/// The name of the event that announces a job with an arbitrary command.
const JOB_EVENT: &str = "_rexec";

/// The callers that may register script checks over HTTP, without a script setting and without default deny. The
/// history of the data directory determines the value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ScriptDefault {
    /// The agent's own user and root. This applies to a new data directory, and to an agent without one.
    #[default]
    OwnUser,
    /// Nobody, as in Consul. This applies to a directory that was imported from Consul.
    Nobody,
    /// Every user of the agent's machine. This applies to a directory from release 0.4 or earlier.
    LocalUsers,
}

/// The operating system's user that has sent a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum LocalUser {
    /// The agent's own user, or root.
    Own,
    /// Any other user of the agent's machine.
    Other,
    /// The caller is on another machine or behind a proxy, or the operating system does not name the user.
    #[default]
    Unknown,
}

/// The current rules for requests that run commands. These rules apply in addition to the settings and to access control.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandPolicy {
    /// The default for scripts, or `None` if access control guards scripts or the settings refuse all of them.
    default: Option<ScriptDefault>,
    /// Whether `enable_script_checks` overrides the default.
    allows_all_scripts: bool,
    /// Whether only [`LocalUser::Own`] may start remote execution jobs.
    guards_jobs: bool,
}

impl CommandPolicy {
    /// Creates the policy of an agent. `is_exec_implied` is whether only development mode has enabled remote execution.
    #[must_use]
    pub fn new(default: ScriptDefault, config: &Config, is_exec_implied: bool) -> Self {
        let local = &config.local;
        let accepts_scripts = local.script_checks && local.api_scripts != ApiScripts::Refused;
        let is_open = !config.acl.guards_checks();
        Self {
            default: (is_open && accepts_scripts).then_some(default),
            allows_all_scripts: local.api_scripts == ApiScripts::Allowed,
            guards_jobs: is_open && config.exec.enabled && is_exec_implied,
        }
    }

    /// Returns whether every local user may register scripts, although no setting allows that.
    #[must_use]
    pub fn is_unguarded(self) -> bool {
        self.default == Some(ScriptDefault::LocalUsers) && !self.allows_all_scripts
    }

    /// Returns whether `request` would run a command. No other request needs [`admit`](Self::admit).
    #[must_use]
    #[inline]
    pub fn concerns(request: &Request) -> bool {
        match request {
            Request::Agent(agent::Request::RegisterCheck(check)) => is_script(check),
            Request::Agent(agent::Request::RegisterService(service) | agent::Request::ReplaceService(service)) => {
                service.checks.iter().any(is_script)
            }
            Request::Event(event::Request::Fire(event)) => {
                event.name == JOB_EVENT || event.name.starts_with(NAMED_EVENT_PREFIX)
            }
            _ => false,
        }
    }

    /// Returns whether any decision depends on the caller's user. If not, the driver need not find that user.
    #[must_use]
    pub fn needs_user(self) -> bool {
        self.default == Some(ScriptDefault::OwnUser) || self.guards_jobs
    }

    /// Judges a request from `user`. Marks the scripts that only `enable_script_checks` allows, so that they stop when
    /// that setting is removed.
    ///
    /// # Errors
    /// Fails with a message that names the setting that would allow the request.
    pub fn admit(self, request: &mut Request, user: LocalUser) -> Result<(), &'static str> {
        if !Self::concerns(request) {
            return Ok(());
        }
        let Request::Agent(request) = request else { return self.admit_job(user) };

        let refusal = match (self.default, user) {
            (None | Some(ScriptDefault::LocalUsers), _) | (Some(ScriptDefault::OwnUser), LocalUser::Own) => {
                return Ok(());
            }
            (Some(ScriptDefault::Nobody), _) => DISABLED,
            (Some(ScriptDefault::OwnUser), LocalUser::Other) => OTHER_USER,
            (Some(ScriptDefault::OwnUser), LocalUser::Unknown) => UNKNOWN_USER,
        };
        if !self.allows_all_scripts {
            return Err(refusal);
        }
        mark_scripts(request);
        Ok(())
    }

    /// Judges the start of a remote execution job by `user`.
    ///
    /// # Errors
    /// Fails with a message that names the setting that would allow the job.
    pub fn admit_job(self, user: LocalUser) -> Result<(), &'static str> {
        if self.guards_jobs && user != LocalUser::Own { Err(EXEC_IN_DEV) } else { Ok(()) }
    }
}

/// Marks the script checks in `request` as unprivileged, so that they run only with `enable_script_checks`.
pub(crate) fn mark_scripts(request: &mut agent::Request) {
    let checks = match request {
        agent::Request::RegisterService(service) | agent::Request::ReplaceService(service) => &mut service.checks[..],
        agent::Request::RegisterCheck(check) => std::slice::from_mut(&mut **check),
        _ => return,
    };
    checks.iter_mut().filter(|check| is_script(check)).for_each(mark_unprivileged);
}

fn is_script(check: &CheckDefinition) -> bool {
    // The settings affect only the interval of a check, and not its kind.
    runs_program(check, &Local::default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::agent::ServiceDefinition;
    use crate::config::DefaultPolicy;
    use crate::id::PeerId;
    use crate::services::registrations::{Origin, judge};
    use crate::time::Duration;

    const USERS: [LocalUser; 3] = [LocalUser::Own, LocalUser::Other, LocalUser::Unknown];

    fn config() -> Config {
        Config::new(PeerId::numbered(1), "a", "127.0.0.1:8300".parse().unwrap())
    }

    fn script() -> CheckDefinition {
        let interval = Duration::from_secs(1);
        CheckDefinition { name: "c".into(), args: vec!["true".into()], interval, ..CheckDefinition::default() }
    }

    fn registrations(check: CheckDefinition) -> [Request; 3] {
        let checks = vec![CheckDefinition { ttl: Duration::from_secs(1), ..CheckDefinition::default() }, check.clone()];
        let service = Box::new(ServiceDefinition { name: "web".into(), checks, ..ServiceDefinition::default() });
        [
            agent::Request::RegisterService(service.clone()).into(),
            agent::Request::ReplaceService(service).into(),
            agent::Request::RegisterCheck(Box::new(check)).into(),
        ]
    }

    fn admitted(policy: CommandPolicy, request: &Request) -> [bool; 3] {
        USERS.map(|user| policy.admit(&mut request.clone(), user).is_ok())
    }

    #[test]
    fn default_decides_for_every_kind_of_script_unless_a_setting_or_default_deny_does() {
        let shell = CheckDefinition { script: "true".into(), args: Vec::new(), ..script() };
        let docker = CheckDefinition { docker_container_id: "c".into(), ..script() };
        let mut enabled = config();
        enabled.local.api_scripts = ApiScripts::Allowed;
        let mut denying = config();
        denying.acl.datacenter = Some("dc1".into());
        denying.acl.by_default = DefaultPolicy::Deny;
        denying.acl.enforced.version_8 = true;

        for (default, expected) in [
            (ScriptDefault::OwnUser, [true, false, false]),
            (ScriptDefault::Nobody, [false; 3]),
            (ScriptDefault::LocalUsers, [true; 3]),
        ] {
            let policy = |config: &Config| CommandPolicy::new(default, config, false);
            for request in [script(), shell.clone(), docker.clone()].into_iter().flat_map(registrations) {
                assert_eq!(admitted(policy(&config()), &request), expected, "{default:?}: {request:?}");
                assert_eq!(admitted(policy(&enabled), &request), [true; 3]);
                assert_eq!(admitted(policy(&denying), &request), [true; 3]);
            }
            for request in registrations(CheckDefinition { tcp: "a:1".into(), ..script() }) {
                assert_eq!(admitted(policy(&config()), &request), [true; 3], "a TCP check runs no command");
            }
            assert_eq!(policy(&config()).is_unguarded(), default == ScriptDefault::LocalUsers);
            assert!(!policy(&enabled).is_unguarded() && !policy(&denying).is_unguarded());
        }
    }

    #[test]
    fn script_of_another_user_needs_the_setting_to_keep_running() {
        let mut enabled = config();
        enabled.local.api_scripts = ApiScripts::Allowed;
        let survives = |user| {
            let [.., mut request] = registrations(script());
            CommandPolicy::new(ScriptDefault::OwnUser, &enabled, false).admit(&mut request, user).unwrap();
            let Request::Agent(agent::Request::RegisterCheck(check)) = request else { unreachable!() };
            let stored = agent::Definitions { checks: vec![*check], ..agent::Definitions::default() };
            judge(&stored, &config().local, Origin::Client).is_ok()
        };
        assert_eq!(USERS.map(survives), [true, false, false]);
    }

    #[test]
    fn remote_execution_in_development_mode_is_for_the_own_user() {
        let mut config = config();
        config.exec.enabled = true;
        let policy = |is_implied| CommandPolicy::new(ScriptDefault::OwnUser, &config, is_implied);
        let fire = |name: &str| event::Request::Fire(event::Event { name: name.into(), ..Default::default() }).into();
        let job = fire(crate::services::event::REMOTE_EXECUTION);
        assert_eq!(admitted(policy(true), &job), [true, false, false]);
        assert_eq!(admitted(policy(false), &job), [true; 3]);
        assert_eq!(admitted(policy(true), &fire("deploy")), [true; 3]);
    }
}
