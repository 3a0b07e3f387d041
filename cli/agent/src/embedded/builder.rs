//! The builder that configures and starts an embedded agent.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};

use lictor_runtime::random_seed;

use super::{Agent, Error, thread};
use crate::auto_ports;
use crate::inputs::Inputs;
use crate::plan::Plan;
use crate::settings::PartialConfig;

/// Configures and starts an embedded [`Agent`].
///
/// By default, the agent is a single in-memory server that has a unique node name and listens on free ports of
/// 127.0.0.1. Any configuration setting can override these defaults.
///
/// ```
/// use lictor_agent::Agent;
///
/// let directory = tempfile::tempdir()?;
/// let server = Agent::builder().hcl(r#"datacenter = "test""#).start()?;
/// let client = Agent::builder().hcl(r#"datacenter = "test""#).data_dir(directory.path()).join(&server).start()?;
/// client.wait_until_registered()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
#[must_use = "a builder does nothing until `start` is called"]
pub struct Builder {
    inputs: Inputs,
    data_dir: Option<PathBuf>,
}

impl Builder {
    pub(super) fn new() -> Self {
        let defaults =
            PartialConfig { bind_addr: Some("127.0.0.1".into()), raft_multiplier: Some(1), ..auto_ports::defaults() };
        Self { inputs: Inputs { defaults, ..Inputs::default() }, data_dir: None }
    }

    /// Adds settings in HCL or JSON, like `-hcl`. They take precedence over configuration files and earlier calls.
    pub fn hcl(mut self, settings: impl Into<String>) -> Self {
        self.inputs.hcl.push(settings.into());
        self
    }

    /// Adds a configuration file or a directory of them, like `-config-file`. A reload reads the files again.
    pub fn config_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.inputs.files.push(path.into());
        self
    }

    /// Stores the agent's state in a directory, and disables development mode. The agent is then a client agent, unless
    /// the settings contain `server = true`.
    ///
    /// An agent that restarts on the same directory keeps its default node name. It also keeps its server and gossip ports,
    /// unless another socket has taken them.
    pub fn data_dir(mut self, path: impl Into<PathBuf>) -> Self {
        self.data_dir = Some(path.into());
        self
    }

    /// Joins the cluster of another embedded agent at startup, like `-join`. The joining agent needs a [data
    /// directory](Self::data_dir). Without one, it runs in development mode and is a complete cluster by itself.
    pub fn join(mut self, other: &Agent) -> Self {
        let address = other.gossip_address().to_string();
        self.inputs.options.start_join.get_or_insert_default().push(address.as_str().into());
        self
    }

    /// Starts the agent, and blocks until it serves requests and has completed any configured joins.
    ///
    /// In development mode, this method also waits until the server is the leader and has registered its node. In other
    /// modes, an agent may depend on servers that have not started yet. Start all agents first, and then call
    /// [`Agent::wait_until_registered`].
    ///
    /// # Errors
    ///
    /// Fails if the configuration is invalid, or if the agent cannot start or join.
    pub fn start(self) -> Result<Agent, Error> {
        let is_dev = self.data_dir.is_none();
        let inputs = self.into_inputs()?;
        let plan = inputs.plan().map_err(Error::Config)?;
        reject_process_settings(&plan)?;
        if is_dev {
            reject_cluster_settings(&plan)?;
        }
        let (started, stop, thread) = thread::spawn(inputs, plan).map_err(Error::Start)?;
        let agent = Agent { started, control: Some((stop, thread)) };
        if is_dev {
            agent.wait_until_registered()?;
        }
        Ok(agent)
    }

    fn into_inputs(self) -> Result<Inputs, Error> {
        let Self { mut inputs, data_dir } = self;
        inputs.defaults.node_name = Some(node_name(data_dir.as_deref()));
        if let Some(data_dir) = &data_dir {
            auto_ports::reuse(data_dir, &mut inputs.defaults);
        }
        inputs.options.dev = Some(data_dir.is_none());
        let data_dir = data_dir.map(|path| path.into_os_string().into_string()).transpose();
        inputs.options.data_dir = data_dir
            .map_err(|path| Error::Config(format!("the data directory {} is not valid UTF-8", path.display())))?;
        Ok(inputs)
    }
}

impl std::fmt::Debug for Builder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The HCL fragments may contain keys and tokens.
        f.debug_struct("Builder")
            .field("files", &self.inputs.files)
            .field("data_dir", &self.data_dir)
            .finish_non_exhaustive()
    }
}

/// Returns the default node name. The name is derived from the data directory's path, or is random if there is no data
/// directory.
fn node_name(data_dir: Option<&Path>) -> String {
    let number = data_dir.map_or_else(random_seed, |path| {
        let mut hasher = DefaultHasher::new();
        path.hash(&mut hasher);
        hasher.finish()
    });
    format!("agent-{:012x}", number >> 16)
}

/// Rejects settings that affect the whole process, because an embedded agent cannot apply them.
fn reject_process_settings(plan: &Plan) -> Result<(), Error> {
    let settings = [
        ("log_file", plan.log_file.is_some()),
        ("log_json", plan.given.0.log_json == Some(true)),
        ("pid_file", plan.pid_file.is_some()),
    ];
    match settings.into_iter().find(|(_, is_set)| *is_set) {
        Some((key, _)) => Err(Error::Config(format!(
            "{key} affects the whole process, so an embedded agent cannot use it: remove this setting"
        ))),
        None => Ok(()),
    }
}

/// Rejects settings that conflict with development mode. `data_dir` is rejected because it would be ignored.
/// `start_join` is rejected on a server, because joining would put two clusters in one gossip pool.
fn reject_cluster_settings(plan: &Plan) -> Result<(), Error> {
    let problem = if plan.given.0.data_dir.is_some() {
        "the setting data_dir has no effect in development mode"
    } else if !plan.start_join.is_empty() && plan.core.settings.server {
        "an agent in development mode runs its own single-server cluster and cannot join another cluster"
    } else {
        return Ok(());
    };
    Err(Error::Config(format!("{problem}: call `Builder::data_dir`")))
}
