//! The `settings!` macro. From the settings table, it generates the `PartialConfig` struct and one descriptor per
//! setting.

use clap::{Arg, ArgMatches};
use serde_json::Value;

use super::{PartialConfig, SETTINGS};

/// The descriptor of one agent setting.
pub(crate) struct Setting {
    /// The heading under which the generated reference page lists the setting.
    #[cfg(test)]
    pub(super) subject: &'static str,
    /// The description for users, in Markdown.
    pub(super) description: &'static str,
    /// The key in configuration files, followed by its aliases. A dot separates a section from a key within it.
    pub(super) keys: &'static [&'static str],
    /// The name of the setting's type on the reference page.
    #[cfg(test)]
    pub(super) kind: &'static str,
    /// Returns the default as text, or a description of how it is derived from other settings.
    pub(super) default: fn() -> String,
    pub(super) bounds: fn() -> String,
    pub(super) option: Option<CommandOption>,
    /// Whether a reload applies a new value.
    pub(super) is_reloaded: bool,
    /// Parses the setting's value from a configuration file.
    pub(super) read: fn(&mut PartialConfig, &str, &Value, &mut Vec<String>) -> Result<(), String>,
    /// Merges this setting from the second configuration into the first. The value in the second configuration takes
    /// precedence.
    pub(super) overlay: fn(&mut PartialConfig, &mut PartialConfig),
    /// Replaces this setting in the first configuration with its value in the second.
    pub(super) copy: fn(&mut PartialConfig, &PartialConfig),
    pub(super) is_same: fn(&PartialConfig, &PartialConfig) -> bool,
    /// Returns the strings that may contain address templates.
    pub(super) templates: fn(&mut PartialConfig) -> Vec<&mut String>,
}

/// The `lictor agent` option for a setting.
pub(crate) struct CommandOption {
    /// The option as shown in the help text, such as `-node=<name>`.
    pub(super) text: &'static str,
    pub(super) define: fn(Arg) -> Arg,
    pub(super) read: fn(&mut PartialConfig, &ArgMatches, &str),
}

impl Setting {
    pub(super) fn key(&self) -> &'static str {
        self.keys[0]
    }
}

impl PartialConfig {
    /// Merges these settings with `over`, which takes precedence.
    pub(crate) fn overlaid(mut self, mut over: Self) -> Self {
        self.dev = over.dev.or(self.dev);
        SETTINGS.iter().for_each(|setting| (setting.overlay)(&mut self, &mut over));
        self
    }

    /// Expands the address templates in all settings by calling `fill`. An error message starts with the name of the
    /// failed setting.
    pub(crate) fn fill_templates(&mut self, fill: impl Fn(&str) -> Result<String, String>) -> Result<(), String> {
        for setting in SETTINGS {
            for text in (setting.templates)(self).into_iter().filter(|text| text.contains("{{")) {
                *text = fill(text).map_err(|why| format!("'{}': {why}", setting.key()))?;
            }
        }
        Ok(())
    }

    /// Returns the first key of each setting that has a value.
    pub(crate) fn given_keys(&self) -> Vec<&'static str> {
        let unset = Self::default();
        SETTINGS.iter().filter(|setting| !(setting.is_same)(self, &unset)).map(Setting::key).collect()
    }

    /// Compares these settings with `other`, and returns the keys of the settings that differ. A key
    /// that also has a newer name is formatted as `key (newer name)`.
    pub(crate) fn changed(&self, other: &Self) -> Vec<String> {
        let changed = SETTINGS.iter().filter(|setting| !(setting.is_same)(self, other));
        let name = |setting: &Setting| match setting.keys[1..].iter().rfind(|key| key.contains('.')) {
            Some(newer) if !setting.key().contains('.') => format!("{} ({newer})", setting.key()),
            _ => setting.key().to_owned(),
        };
        changed.map(name).collect()
    }
}

impl CommandOption {
    /// Returns the name of the option and the placeholder for its value.
    pub(super) fn name_and_value(&self) -> (&'static str, &'static str) {
        let (name, value) = self.text.split_once('=').unwrap_or((self.text, ""));
        (name.trim_start_matches('-'), value.trim_matches(['<', '>']))
    }
}

/// Generates `PartialConfig` and `SETTINGS` from the rows of the settings table.
macro_rules! settings {
    ($($subject:literal { $(
        $(#[doc = $description:literal])+
        $field:ident $(as $key:literal)? $(| $alias:literal)*: $type:ty $(= $value:expr)? $(, default $words:literal)?
            $(, in $bounds:expr)? $(, $option:literal)? $(, on $reload:ident)?;
    )+ })+) => {
        /// The settings that the user provided, without defaults. Later files override earlier files, and command-line
        /// options override all files. Lists and maps are merged.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub(crate) struct PartialConfig {
            /// Whether development mode is enabled. Only the `-dev` option sets this.
            pub(crate) dev: Option<bool>,
            $($($(#[doc = $description])+ pub(crate) $field: Option<$type>,)+)+
        }

        impl PartialConfig {
            $($(table::value! {
                $field: $type, table::or!([$($key)?] stringify!($field)), [$($value)?], table::or!([$($bounds)?] ..)
            })+)+
        }

        /// All settings, grouped by subject.
        const SETTINGS: &[table::Setting] = &[$($(table::Setting {
            #[cfg(test)]
            subject: $subject,
            description: concat!($($description),+),
            keys: &[table::or!([$($key)?] stringify!($field)), $($alias),*],
            #[cfg(test)]
            kind: <$type as kinds::Kind>::NAME,
            default: || table::or!([$($words.to_owned())?]
                table::or!([$(format!("`{}`", <$type as kinds::Scalar>::written(&$value)))?] String::new())),
            bounds: || table::or!([$(kinds::described::<$type>(&$bounds))?] String::new()),
            option: table::or!([$(Some(table::CommandOption {
                text: $option,
                define: <$type as kinds::Argument>::define,
                read: |config, matches, id| config.$field = options::given(matches, id),
            }))?] None),
            is_reloaded: table::or!([$(table::on!($reload))?] false),
            read: |config, key, value, remarks| kinds::read(&mut config.$field, key, value, remarks),
            overlay: |config, over| kinds::overlay(&mut config.$field, over.$field.take()),
            copy: |config, other| config.$field.clone_from(&other.$field),
            is_same: |config, other| config.$field == other.$field,
            templates: |config| config.$field.iter_mut().flat_map(kinds::Kind::templates).collect(),
        },)+)+];
    };
}

/// Generates a getter that returns a setting's configured value or its default. A setting without a default gets no
/// getter.
macro_rules! value {
    ($field:ident: $type:ty, $key:expr, [], $bounds:expr) => {};
    ($field:ident: $type:ty, $key:expr, [$value:expr], $bounds:expr) => {
        pub(crate) fn $field(&self) -> Result<$type, String> {
            kinds::effective_value($key, self.$field.as_ref(), || $value, $bounds)
        }
    };
}

/// Expands to the tokens inside the brackets. If the brackets are empty, expands to the tokens after them.
macro_rules! or {
    ([] $($other:tt)+) => { $($other)+ };
    ([$given:expr] $($other:tt)+) => { $given };
}

/// Expands `on reload` to `true`. Any other word after `on` is a compile error.
macro_rules! on {
    (reload) => {
        true
    };
}

pub(super) use {on, or, settings, value};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Port;

    #[test]
    fn later_settings_take_precedence_and_lists_are_merged() {
        let meta = |pairs: &[(&str, &str)]| pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        let below = PartialConfig {
            node_name: Some("a".into()),
            server: Some(true),
            retry_join: Some(vec!["1.1.1.1".into()]),
            node_meta: Some(meta(&[("rack", "1"), ("zone", "z")])),
            ..PartialConfig::default()
        };
        let above = PartialConfig {
            node_name: Some("b".into()),
            retry_join: Some(vec!["2.2.2.2".into()]),
            node_meta: Some(meta(&[("rack", "2")])),
            ..PartialConfig::default()
        };
        let both = below.overlaid(above);
        assert_eq!((both.node_name.as_deref(), both.server), (Some("b"), Some(true)));
        assert_eq!(both.retry_join, Some(vec!["1.1.1.1".into(), "2.2.2.2".into()]));
        assert_eq!(both.node_meta.unwrap(), meta(&[("rack", "2"), ("zone", "z")]));
    }

    #[test]
    fn only_settings_that_need_a_restart_stay_pending() {
        let text = |text: &str| Some(text.to_owned());
        let before = PartialConfig { log_level: text("info"), node_name: text("a"), ..PartialConfig::default() };
        let meta = Some([("rack".to_owned(), "1".to_owned())].into());
        let after = PartialConfig {
            log_level: text("debug"),
            https_port: Some(Port::Number(1)),
            node_meta: meta,
            ..before.clone()
        };
        assert_eq!(before.reloaded(&after, false).changed(&after), ["ports.https"]);
        assert!(before.changed(&before).is_empty());
    }
}
