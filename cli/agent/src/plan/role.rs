//! Determines whether an agent is a server, and how it bootstraps the cluster.

use crate::settings::PartialConfig;

/// The validated server and bootstrap settings.
pub(super) struct Role {
    pub(super) server: bool,
    /// The bootstrap flag that `/v1/agent/self` reports.
    pub(super) bootstrap: bool,
    /// The number of servers that bootstrap the cluster together, or 0 if `bootstrap_expect` is less than 2.
    pub(super) expect: u32,
    pub(super) bootstraps: bool,
}

/// Checks that a data directory is given, unless the agent runs in memory.
pub(super) fn check_data_dir(config: &PartialConfig) -> Result<(), String> {
    let dev = config.dev.unwrap_or(false);
    match dev || config.data_dir.as_ref().is_some_and(|directory| !directory.is_empty()) {
        true => Ok(()),
        false => Err("Must specify data directory using -data-dir".to_owned()),
    }
}

impl Role {
    pub(super) fn of(config: &PartialConfig, warnings: &mut Vec<String>) -> Result<Self, String> {
        let dev = config.dev.unwrap_or(false);
        // Development mode already runs a single server, so `bootstrap_expect = 1` is ignored.
        let expect = Some(config.bootstrap_expect()?).filter(|expect| !dev || *expect != 1).unwrap_or(0);
        let bootstrap = config.bootstrap()?;
        let server = config.server()? || dev;
        if bootstrap && !server {
            return Err(
                "Bootstrap mode cannot be enabled when server mode is not enabled: add -server, or remove -bootstrap"
                    .to_owned(),
            );
        }
        if expect > 0 && !server {
            return Err("Expect mode cannot be enabled when server mode is not enabled".to_owned());
        }
        if expect > 0 && dev {
            return Err("development mode runs only one server: remove either -bootstrap-expect or -dev".to_owned());
        }
        if expect > 1 && bootstrap {
            return Err("Bootstrap cannot be provided with an expected server count".to_owned());
        }
        match expect {
            0 => {}
            1 => {
                warnings.push("BootstrapExpect Mode is specified as 1; this is the same as Bootstrap mode.".to_owned());
            }
            2 => warnings.push("a cluster of two servers cannot tolerate the failure of either server".to_owned()),
            even if even % 2 == 0 => {
                let odd = even - 1;
                warnings.push(format!(
                    "a cluster of {even} servers tolerates no more failures than a cluster of {odd}: use an odd number"
                ));
            }
            _ => {}
        }
        if expect > 1 {
            warnings.push(format!("Expect Mode enabled, expecting {expect} servers"));
        }
        let bootstrap = bootstrap || expect == 1;
        if bootstrap {
            warnings.push("Bootstrap mode enabled! Do not enable unless necessary".to_owned());
        }
        Ok(Self { server, bootstrap, expect: if expect > 1 { expect } else { 0 }, bootstraps: bootstrap || dev })
    }
}
