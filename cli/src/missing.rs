//! Commands and options of Consul 1.10 that Lictor does not have. The help lists them, and a command line that uses one
//! is refused with the reason.

use clap::Command;

const NO_MESH: &str = "Lictor has no service mesh";

/// Missing top-level commands, each with the reason.
pub(crate) const COMMANDS: &[(&str, &str)] = &[
    ("config", "Lictor has no service mesh, and therefore no configuration entries"),
    ("connect", NO_MESH),
    ("debug", "Lictor has no Go profiles to capture: use status, info and monitor instead"),
    ("intention", NO_MESH),
];

/// An option that Lictor does not have.
#[derive(Debug)]
pub(crate) struct MissingOption {
    /// The name, without a dash.
    pub(crate) name: &'static str,
    /// The commands that have the option in Consul. A name includes its subcommands.
    commands: &'static [&'static str],
    /// Whether the option is a switch, which takes no value.
    pub(crate) is_switch: bool,
    /// The values that ask for what Lictor does anyway. They are accepted.
    pub(crate) accepted: &'static [&'static str],
    /// The reason, and the alternative if there is one.
    pub(crate) why: &'static str,
}

const SET_AUTOPILOT: &[&str] = &["operator autopilot set-config"];
const NO_UPGRADE_MIGRATION: &str = "Lictor has no upgrade migration, which is a feature of Consul Enterprise.";

const OPTIONS: &[MissingOption] = &[
    MissingOption {
        name: "disable-upgrade-migration",
        commands: SET_AUTOPILOT,
        is_switch: true,
        accepted: &["false"],
        why: NO_UPGRADE_MIGRATION,
    },
    MissingOption {
        name: "kind",
        commands: &["services register"],
        is_switch: false,
        accepted: &["", "typical"],
        why: "Lictor has no service mesh, and therefore no proxies or gateways.",
    },
    MissingOption {
        name: "list-primary",
        commands: &["keyring"],
        is_switch: true,
        accepted: &["false"],
        why: "Lictor does not report the primary key. A successful -use=KEY means that every member uses that key.",
    },
    MissingOption {
        name: "min-quorum",
        commands: SET_AUTOPILOT,
        is_switch: false,
        accepted: &["0"],
        why: "Lictor has no minimum number of servers. To keep dead servers, use -cleanup-dead-servers=false.",
    },
    MissingOption {
        name: "namespace",
        commands: &["acl", "catalog services", "kv", "login", "services"],
        is_switch: false,
        accepted: &["", "default"],
        why: "Lictor has no namespaces, which are a feature of Consul Enterprise.",
    },
    MissingOption {
        name: "redundancy-zone-tag",
        commands: SET_AUTOPILOT,
        is_switch: false,
        accepted: &[""],
        why: "Lictor has no redundancy zones, which are a feature of Consul Enterprise.",
    },
    MissingOption {
        name: "segment",
        commands: &["members"],
        is_switch: false,
        accepted: &["", "_all"],
        why: "Lictor has no network segments, which are a feature of Consul Enterprise.",
    },
    MissingOption {
        name: "upgrade-version-tag",
        commands: SET_AUTOPILOT,
        is_switch: false,
        accepted: &[""],
        why: NO_UPGRADE_MIGRATION,
    },
];

/// Returns the missing options of `command`, whose full name is `name`: `kv get`.
pub(crate) fn options(name: &str, command: &Command) -> impl Iterator<Item = &'static MissingOption> {
    let is_meant =
        move |prefix: &&str| name.strip_prefix(*prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '));
    let takes_options = !command.has_subcommands();
    OPTIONS.iter().filter(move |option| takes_options && option.commands.iter().any(is_meant))
}

/// Returns the reason if `name` is a missing top-level command.
pub(crate) fn command(name: &str) -> Option<&'static str> {
    COMMANDS.iter().find(|(missing, _)| *missing == name).map(|(_, why)| *why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_that_exists_is_listed() {
        let definition = crate::definition();
        for (name, _) in COMMANDS {
            assert!(definition.find_subcommand(name).is_none(), "{name}");
        }
        for option in OPTIONS {
            for name in option.commands {
                let found = name.split(' ').try_fold(&definition, |command, name| command.find_subcommand(name));
                let mut existing = found.into_iter().flat_map(crate::flags::all_options);
                assert!(existing.all(|arg| arg.get_long() != Some(option.name)), "{name} -{}", option.name);
            }
        }
    }
}
