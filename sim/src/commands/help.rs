//! The top-level help, which groups the subcommands by task.

use clap::Command;

/// The heading and subcommands of each group. Every subcommand that is not hidden belongs to one group.
const GROUPS: [(&str, &[&str]); 4] = [
    ("Simulate Lictor", &["run", "swarm"]),
    ("Investigate a failure", &["shrink", "explain"]),
    ("Write a plan", &["plan", "scenarios", "faults"]),
    ("Test your own program", &["test", "serve"]),
];

const EXAMPLES: &str = "  lictor-sim swarm --scenario locks --for 30s
  lictor-sim swarm --plan faults.json --fresh
  lictor-sim explain --scenario mixed --seed 7
  lictor-sim help test";

/// Replaces the flat list of subcommands in the help of `cli` with groups and examples.
pub(crate) fn grouped(cli: Command) -> Command {
    let style = *cli.get_styles().get_header();
    let section = |title: &str, body: &str| format!("{style}{title}:{style:#}\n{}\n\n", body.trim_end());
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    for (title, names) in GROUPS {
        // clap has no headings for subcommands, so each group is rendered as a command of its own.
        let members = cli.get_subcommands().filter(|command| names.contains(&command.get_name())).cloned();
        let mut group =
            Command::new(title).subcommands(members).disable_help_subcommand(true).help_template("{subcommands}");
        template += &section(title, &group.render_help().ansi().to_string());
    }
    template += &section("Options", "{options}");
    template += &section("Examples", EXAMPLES);
    cli.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::Cli;

    #[test]
    fn help_lists_each_visible_command_once() {
        let help = grouped(Cli::command()).render_help().to_string();
        for command in Cli::command().get_subcommands() {
            let name = command.get_name();
            let count = help.matches(&format!("\n  {name}  ")).count();
            assert_eq!(count, usize::from(!command.is_hide_set()), "{name} in\n{help}");
        }
    }
}
