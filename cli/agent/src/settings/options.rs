//! Generates options of `lictor agent` from the table of settings.

use clap::error::Error;
use clap::{Arg, ArgAction, ArgMatches, Command, FromArgMatches};

use super::kinds::{Argument, overlay};
use super::table::Setting;
use super::{PartialConfig, SETTINGS};

/// Returns the value of an option. If a list option or a map option is repeated, its values are merged.
pub(super) fn given<T: Argument>(matches: &ArgMatches, id: &str) -> Option<T> {
    let mut given = None;
    matches.get_many(id).into_iter().flatten().cloned().for_each(|value| overlay(&mut given, Some(value)));
    given
}

/// Returns the text of `lictor agent -help` for an option.
fn help(setting: &Setting, is_repeated: bool) -> String {
    let mut help = setting.description.trim_start().to_owned();
    if is_repeated {
        help += " Can be specified multiple times.";
    }
    for (what, note) in [("", (setting.bounds)()), ("default: ", (setting.default)())] {
        if !matches!(&*note, "" | "`false`") {
            help += &format!(" [{what}{note}]");
        }
    }
    help.replace('`', "")
}

impl clap::Args for PartialConfig {
    fn augment_args(command: Command) -> Command {
        let options = SETTINGS.iter().filter_map(|setting| Some((setting, setting.option.as_ref()?)));
        command.args(options.map(|(setting, option)| {
            let (name, value) = option.name_and_value();
            let mut argument = (option.define)(Arg::new(name).long(name));
            if !value.is_empty() {
                argument = argument.value_name(value);
            }
            let is_repeated = matches!(argument.get_action(), ArgAction::Append);
            argument.help(help(setting, is_repeated))
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for PartialConfig {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let mut config = Self::default();
        config.update_from_arg_matches(matches)?;
        Ok(config)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        for option in SETTINGS.iter().filter_map(|setting| setting.option.as_ref()) {
            (option.read)(self, matches, option.name_and_value().0);
        }
        Ok(())
    }
}
