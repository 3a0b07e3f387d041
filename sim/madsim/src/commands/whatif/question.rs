//! A question: the variants that `--vary` describes, and the losses to simulate for each.

use std::str::FromStr;

use lictor_core::spelling::nearest;
use lictor_sim::stats::span;
use serde_json::Value;

use super::setup::{OPTIONS, Setup, Victim, Zone};
use crate::plan::Plan;
use crate::report::count;
use crate::user_config::Overrides;

const MAX_VARIANTS: usize = 64;

/// The value of one `--vary`.
#[derive(Clone, Debug)]
pub(super) struct Axis {
    /// One of [`OPTIONS`], or an agent's setting.
    pub(super) name: String,
    pub(super) values: Vec<Value>,
}

/// One combination of the axes' values.
#[derive(Clone, Debug)]
pub(super) struct Variant {
    /// One value per axis.
    pub(super) values: Vec<Value>,
    pub(super) setup: Setup,
    pub(super) settings: Overrides,
}

/// One loss in one variant. It runs with every seed, and is a row of the table.
#[derive(Debug)]
pub(super) struct Loss {
    /// The index in [`Question::variants`].
    pub(super) variant: usize,
    pub(super) zone: Option<Zone>,
    pub(super) plan: Plan,
}

#[derive(Debug)]
pub(super) struct Question {
    pub(super) axes: Vec<Axis>,
    pub(super) variants: Vec<Variant>,
    pub(super) losses: Vec<Loss>,
}

/// Formats a value as the user has written it.
pub(super) fn plain(value: &Value) -> String {
    let text = value.as_str().filter(|text| !text.is_empty() && !text.contains(char::is_control));
    text.map_or_else(|| value.to_string(), str::to_owned)
}

impl FromStr for Axis {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, list) =
            text.split_once('=').ok_or("expected NAME=VALUES, such as performance.raft_multiplier=1,2,5")?;
        let name = name.trim().to_ascii_lowercase();
        let option = OPTIONS.into_iter().find(|option| *option == name.replace('_', "-"));

        // Lists and quoted strings may contain commas.
        let values = serde_json::from_str::<Vec<Value>>(&format!("[{list}]")).or_else(|_| {
            let parse = |item: &str| match item.trim() {
                "" => Err("a value is empty: separate the values with single commas"),
                item => Ok(serde_json::from_str(item).unwrap_or_else(|_| Value::from(item))),
            };
            list.split(',').map(parse).collect()
        })?;
        if values.is_empty() || values.len() > MAX_VARIANTS {
            return Err(format!("expected 1 to {MAX_VARIANTS} values after `=`"));
        }
        if let Some(at) = (1..values.len()).find(|at| values[..*at].contains(&values[*at])) {
            return Err(format!("the value {} appears twice", plain(&values[at])));
        }
        Ok(Self { name: option.map_or(name, str::to_owned), values })
    }
}

impl Axis {
    fn apply(&self, value: &Value, variant: &Variant) -> Result<Variant, String> {
        let mut variant = variant.clone();
        variant.values.push(value.clone());
        if OPTIONS.contains(&self.name.as_str()) {
            let text = plain(value);
            variant.setup.set(&self.name, &text).map_err(|why| format!("--vary {}={text}: {why}", self.name))?;
        } else {
            let added = variant.settings.insert(&self.name, value.clone());
            added.map_err(|why| format!("--vary: {why}{}", suggest_option(&self.name)))?;
        }
        Ok(variant)
    }
}

/// Returns a hint to append to an error, if the name of a setting resembles one of [`OPTIONS`].
pub(super) fn suggest_option(name: &str) -> String {
    nearest(name, OPTIONS.into_iter()).map_or_default(|option| format!(". Did you mean `--vary {option}=…`?"))
}

impl Question {
    /// Combines all values of the axes. Fails if any combination cannot be simulated.
    pub(super) fn new(setup: &Setup, axes: &[Axis]) -> Result<Self, String> {
        let mut variants = vec![Variant { values: Vec::new(), setup: setup.clone(), settings: Overrides::default() }];
        for (at, axis) in axes.iter().enumerate() {
            if axes[..at].iter().any(|earlier| earlier.name == axis.name) {
                return Err(format!(
                    "--vary names {} twice: list all its values in one option",
                    axis.name.escape_debug()
                ));
            }
            if variants.len() * axis.values.len() > MAX_VARIANTS {
                return Err(format!("the values of --vary make more than {MAX_VARIANTS} variants: remove some"));
            }
            let extended =
                variants.iter().flat_map(|variant| axis.values.iter().map(|value| axis.apply(value, variant)));
            variants = extended.collect::<Result<_, _>>()?;
        }
        if let Some(zoned) = variants.iter().map(|variant| variant.setup.clone()).find(|setup| setup.zones() > 1) {
            for variant in &mut variants {
                variant.setup.adopt_default_zones(&zoned);
            }
        }

        let mut question = Self { axes: axes.to_vec(), variants, losses: Vec::new() };
        for variant in 0..question.variants.len() {
            let losses = question.losses_of(variant).map_err(|why| question.about(variant, &why))?;
            question.losses.extend(losses);
        }
        Ok(question)
    }

    fn losses_of(&self, variant: usize) -> Result<Vec<Loss>, String> {
        let Variant { setup, settings, .. } = &self.variants[variant];
        setup.check()?;
        let mut zones: Vec<Option<Zone>> = setup.distinct_zones()?.into_iter().map(Some).collect();
        if zones.is_empty() {
            zones.push(None);
        }
        zones.into_iter().map(|zone| Ok(Loss { variant, plan: setup.plan(zone.as_ref(), settings)?, zone })).collect()
    }

    /// Prefixes a message with the variant that it concerns.
    pub(super) fn about(&self, variant: usize, message: &str) -> String {
        if self.axes.is_empty() {
            message.to_owned()
        } else {
            format!("with {}: {message}", self.variant_name(variant))
        }
    }

    /// Returns the name of an axis without its section, unless another axis would then have the same.
    pub(super) fn heading<'a>(&'a self, axis: &'a Axis) -> &'a str {
        let short = |axis: &'a Axis| axis.name.rsplit('.').next().unwrap_or_default();
        let is_unique = self.axes.iter().filter(|other| short(other) == short(axis)).count() == 1;
        if is_unique && short(axis) != "enabled" { short(axis) } else { &axis.name }
    }

    /// Returns a text such as `servers=5 raft_multiplier=2`.
    pub(super) fn variant_name(&self, variant: usize) -> String {
        let values = self.axes.iter().zip(&self.variants[variant].values);
        Vec::from_iter(values.map(|(axis, value)| format!("{}={}", self.heading(axis), plain(value)))).join(" ")
    }

    /// Returns the variant's name and any zone. The text is empty if the question has no axis and only one loss.
    pub(super) fn loss_name(&self, loss: &Loss) -> String {
        let variant = self.variant_name(loss.variant);
        match &loss.zone {
            Some(zone) if variant.is_empty() => format!("zone {} lost", zone.name),
            Some(zone) => format!("{variant}, zone {} lost", zone.name),
            None => variant,
        }
    }

    pub(super) fn setup(&self, loss: &Loss) -> &Setup {
        &self.variants[loss.variant].setup
    }

    /// Returns a property of the setup, unless the variants differ in it.
    fn common<T: PartialEq>(&self, property: impl Fn(&Setup) -> T) -> Option<T> {
        let first = property(&self.variants[0].setup);
        self.variants.iter().all(|variant| property(&variant.setup) == first).then_some(first)
    }

    /// Returns the question in words.
    pub(super) fn title(&self) -> String {
        let victim = self.common(|setup| setup.lose).map_or("a part of the cluster", Victim::noun);
        let verb = self.common(|setup| setup.by).map_or("is lost", |cause| cause.verb());
        let length = self.common(|setup| setup.length).map_or_default(|length| format!(" for {}", span(length)));
        format!("What if {victim} {verb}{length}?")
    }

    /// Describes what the clusters of all variants have in common.
    pub(super) fn cluster(&self) -> Vec<String> {
        let amount =
            |property: fn(&Setup) -> usize, noun| self.common(property).map(|number| count(number as u64, noun));
        let mut parts =
            vec![amount(|setup| setup.servers, "server"), amount(|setup| setup.client_agents, "client agent")];
        if self.common(Setup::zones) != Some(1) {
            parts.extend([amount(Setup::zones, "zone"), self.common(Setup::distance)]);
        }
        parts.push(self.common(|setup| setup.disk_sync).map(|time| format!("syncs of {}", span(time))));
        parts.into_iter().flatten().collect()
    }
}
