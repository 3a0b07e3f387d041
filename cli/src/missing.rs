//! The Consul 1.10 commands and options that Lictor does not support. The help text lists them. Using one of them
//! causes an error that explains why it is unsupported.

use clap::Command;

const NO_MESH: &str = "Lictor has no service mesh";

/// The unsupported top-level commands, as `(name, reason)` pairs.
pub(crate) const COMMANDS: &[(&str, &str)] = &[
    ("config", "Lictor has no service mesh, and therefore no configuration entries"),
    ("connect", NO_MESH),
    ("debug", "Lictor has no Go profiles to capture: use status, info and monitor instead"),
    ("intention", NO_MESH),
];

/// A Consul option that Lictor does not support.
#[derive(Debug)]
pub(crate) struct MissingOption {
    /// The name, without a dash.
    pub(crate) name: &'static str,
    /// The commands that have this option in Consul. Each entry also covers its subcommands.
    commands: &'static [&'static str],
    /// Whether the option is a switch, which takes no value.
    pub(crate) is_switch: bool,
    /// The values that this otherwise unsupported option accepts. They are harmless, because they match Lictor's fixed
    /// behavior.
    pub(crate) accepted: &'static [&'static str],
    /// The reason why the option is not supported, and the alternative if there is one.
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
        why: "Autopilot in Lictor has no setting for a minimum number of servers. To prevent autopilot from removing \
             dead servers, use -cleanup-dead-servers=false.",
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

/// Returns the unsupported options of `command`. `name` is the command's full name, such as `kv get`.
pub(crate) fn options(name: &str, command: &Command) -> impl Iterator<Item = &'static MissingOption> {
    let is_meant =
        move |prefix: &&str| name.strip_prefix(*prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '));
    let takes_options = !command.has_subcommands();
    OPTIONS.iter().filter(move |option| takes_options && option.commands.iter().any(is_meant))
}

/// Returns the reason why the top-level command `name` is not supported, or `None` if the command is not listed.
pub(crate) fn command(name: &str) -> Option<&'static str> {
    COMMANDS.iter().find(|(missing, _)| *missing == name).map(|(_, why)| *why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn supported_commands_and_options_are_not_listed() {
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
