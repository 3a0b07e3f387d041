//! The options that select plans and configurations, and the commands that repeat a run.

use std::path::{Path, PathBuf};

use lictor_sim::plan::DEFAULT_RAFT_MULTIPLIER;
use serde_json::{Value, json};

use crate::plan::{MAX_CLIENT_AGENTS, Plan, PlanFile, RequiredFault, Scenario};
use crate::report::{Failure, Report, Totals};
use crate::seed_options::quoted;
use crate::user_config::UserConfigs;

/// The number of events in the report of a failure.
const LAST_EVENTS: usize = 12;

/// The options that select the plans, besides their seeds.
#[derive(Debug, clap::Args)]
pub(super) struct SourceArgs {
    /// Plan file in JSON (see docs/reference/madsim.md). It replaces --scenario, --agents and --acl
    #[arg(long, value_name = "FILE", conflicts_with_all = ["scenario", "agents", "acl"])]
    pub(super) plan: Option<PathBuf>,
    /// Scenario to use: kv, locks or mixed [default: mixed]
    #[arg(long)]
    scenario: Option<Scenario>,
    /// Number of client agents [default: derived from the seed]
    #[arg(long, value_parser = clap::value_parser!(u8).range(..=MAX_CLIENT_AGENTS as i64))]
    agents: Option<u8>,
    /// Enable ACLs in every plan, like `--scenario NAME+acl` [default: derived from the seed]
    #[arg(long)]
    acl: bool,
    /// Configuration file or directory for the servers. Can be specified multiple times
    #[arg(long, value_name = "PATH")]
    config: Vec<PathBuf>,
    /// Configuration file or directory for the client agents. Can be specified multiple times
    #[arg(long, value_name = "PATH")]
    client_config: Vec<PathBuf>,
}

/// The options that select one plan.
#[derive(Debug, clap::Args)]
pub(super) struct CaseArgs {
    /// Seed from which to generate the plan. With `--plan`, it is optional and replaces the file's seed
    #[arg(long, required_unless_present = "plan")]
    pub(super) seed: Option<u64>,
    #[command(flatten)]
    pub(super) source: SourceArgs,
}

/// The origin of plans, and the configuration with which they run.
pub(super) struct Source {
    origin: Origin,
    pub(super) configs: UserConfigs,
    /// The faults that must strike for a pass.
    required: Vec<RequiredFault>,
    /// The options that select `configs`, each with a leading space.
    config_options: String,
}

enum Origin {
    Scenario(Scenario, Option<usize>),
    File(PathBuf, Box<Plan>),
}

/// A plan, with all that is needed to run it again.
pub(super) struct Case {
    pub(super) plan: Plan,
    pub(super) configs: UserConfigs,
    /// The options that select the plan.
    plan_options: String,
    config_options: String,
    /// The start of the names of files that are derived from the plan.
    pub(super) stem: String,
}

/// A user's configuration.
pub(super) struct Configs {
    pub(super) files: UserConfigs,
    /// The options that select `files`, each with a leading space.
    options: String,
}

impl Configs {
    /// Reads the files of both roles, and says what the simulation changes in them.
    pub(super) fn load(servers: &[PathBuf], client_agents: &[PathBuf]) -> Result<Self, String> {
        let (files, changes) = UserConfigs::load(servers, client_agents)?;
        let is_repeated = |change: &String| servers == client_agents && change.starts_with("--client-config");
        for change in changes.iter().filter(|change| !is_repeated(change)) {
            complain!("{change}");
        }

        let servers = servers.iter().map(|path| format!(" --config {}", quoted(path)));
        let client_agents = client_agents.iter().map(|path| format!(" --client-config {}", quoted(path)));
        Ok(Self { files, options: servers.chain(client_agents).collect() })
    }

    /// Returns the case of `plan`, which is saved at `path` and runs with this configuration.
    pub(super) fn case(&self, plan: Plan, path: &Path) -> Case {
        Case {
            plan,
            configs: self.files.clone(),
            plan_options: format!("--plan {}", quoted(path)),
            config_options: self.options.clone(),
            stem: path.file_stem().unwrap_or_default().to_string_lossy().into_owned(),
        }
    }
}

impl SourceArgs {
    /// Reads the files that the options name, and says what the simulation changes in the configuration.
    pub(super) fn load(&self) -> Result<Source, String> {
        let (origin, required) = match &self.plan {
            Some(path) => {
                let PlanFile { plan, required } = PlanFile::load(path)?;
                (Origin::File(path.clone(), Box::new(plan)), required)
            }
            None => {
                let mut scenario = self.scenario.unwrap_or(Scenario::MIXED);
                scenario.has_acl |= self.acl;
                (Origin::Scenario(scenario, self.agents.map(usize::from)), Vec::new())
            }
        };
        let configs = Configs::load(&self.config, &self.client_config)?;
        if matches!(&origin, Origin::File(_, plan) if plan.client_agents == 0) && !self.client_config.is_empty() {
            complain!("warning: --client-config has no effect, because the plan sets no `client_agents`");
        }
        Ok(Source { origin, configs: configs.files, required, config_options: configs.options })
    }
}

impl CaseArgs {
    pub(super) fn case(&self) -> Result<Case, String> {
        Ok(self.source.load()?.case(self.seed))
    }
}

impl Source {
    pub(super) fn name(&self) -> String {
        match &self.origin {
            Origin::Scenario(scenario, _) => scenario.to_string(),
            Origin::File(path, _) => path.display().to_string(),
        }
    }

    pub(super) const fn is_file(&self) -> bool {
        matches!(self.origin, Origin::File(..))
    }

    /// Returns the labels of the required faults that have not struck in the runs with these totals.
    pub(super) fn untested_faults(&self, totals: &Totals) -> Vec<String> {
        let untested = self.required.iter().filter(|fault| !totals.struck_faults.contains(&fault.number));
        untested.map(|fault| fault.label.clone()).collect()
    }

    fn plan_options(&self) -> String {
        match &self.origin {
            Origin::Scenario(scenario, None) => format!("--scenario {scenario}"),
            Origin::Scenario(scenario, Some(agents)) => format!("--scenario {scenario} --agents {agents}"),
            Origin::File(path, _) => format!("--plan {}", quoted(path)),
        }
    }

    /// Returns the options that select this source.
    pub(super) fn options(&self) -> String {
        self.plan_options() + &self.config_options
    }

    /// Returns the plan for a seed. Without a seed, a file keeps its own.
    pub(super) fn case(&self, seed: Option<u64>) -> Case {
        let (plan, mut stem) = match &self.origin {
            Origin::Scenario(scenario, agents) => (Plan::draw(seed.unwrap_or(0), *scenario, *agents), self.name()),
            Origin::File(path, plan) => {
                let stem = path.file_stem().unwrap_or_default().to_string_lossy();
                (
                    Plan { seed: seed.unwrap_or(plan.seed), ..Plan::clone(plan) },
                    stem.trim_end_matches(".min").to_owned(),
                )
            }
        };
        let mut plan_options = self.plan_options();
        if let Some(seed) = seed {
            plan_options += &format!(" --seed {seed}");
            stem += &format!("-{seed}");
        }
        Case { plan, configs: self.configs.clone(), plan_options, config_options: self.config_options.clone(), stem }
    }
}

impl Case {
    /// Returns the case of `plan`, which has been saved at `path` and runs with the same configuration.
    pub(super) fn saved_as(&self, plan: Plan, path: &Path) -> Self {
        Self {
            plan,
            configs: self.configs.clone(),
            plan_options: format!("--plan {}", quoted(path)),
            config_options: self.config_options.clone(),
            stem: self.stem.clone(),
        }
    }

    /// Returns the `performance.raft_multiplier` of the servers. The plan overrides their files, and those the default.
    pub(super) fn raft_multiplier(&self) -> u32 {
        let in_plan = self.plan.settings.raft_multiplier().or(self.plan.raft_multiplier);
        in_plan.or(self.configs.raft_multiplier).unwrap_or(DEFAULT_RAFT_MULTIPLIER)
    }

    /// Returns the command that applies `subcommand` to this case.
    pub(super) fn command(&self, subcommand: &str) -> String {
        format!("lictor-madsim {subcommand} {}{}", self.plan_options, self.config_options)
    }

    pub(super) fn failure_json(&self, failure: &Failure) -> Value {
        json!({ "seed": self.plan.seed, "rule": failure.rule, "message": failure.message, "replay": self.command("run") })
    }

    /// Prints the failure of a run, its last events, and the command that repeats it.
    pub(super) fn print_failure(&self, report: &Report) {
        let Some(failure) = &report.failure else { return };
        complain!("\n{}\n{failure}\nlast events:", self.plan.summary());
        for event in &report.events[report.events.len().saturating_sub(LAST_EVENTS)..] {
            complain!("{event}");
        }
        complain!("build:   lictor-madsim {}", crate::revision::version());
        complain!("replay:  {} -v", self.command("run"));
    }
}
