//! Generates plans from one file that differ in their seed.

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::{parse_document, read_file};
use crate::world::kernel::plan::Plan;

/// A valid plan file, whose seed can be replaced.
///
/// The seed is replaced in the JSON, because the defaults of a hand-written plan depend on the seed.
#[derive(Debug)]
pub struct Template {
    path: PathBuf,
    document: Value,
    plan: Plan,
}

impl Template {
    /// Reads a plan file.
    ///
    /// # Errors
    /// Fails like [`Plan::load`].
    pub fn load(path: &Path) -> Result<Self, String> {
        let text = read_file(path)?;
        let invalid = |why: String| format!("{} is not a valid plan: {why}", path.display());
        let plan = text.parse().map_err(invalid)?;
        let document = parse_document(&text).map_err(invalid)?;
        Ok(Self { path: path.to_owned(), document, plan })
    }

    /// Returns the path of the file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the plan with the file's own seed.
    #[must_use]
    pub const fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Returns the plan with another seed. The other datacenters get new seeds too.
    ///
    /// # Errors
    /// Fails if the file's fields conflict with the defaults that this seed draws.
    pub fn with_seed(&self, seed: u64) -> Result<Plan, String> {
        // Adding a missing `seed` can make a hand-written plan complete, which would change its other defaults.
        if seed == self.plan.seed {
            return Ok(self.plan.clone());
        }
        let mut document = self.document.clone();
        document["seed"] = seed.into();
        let step = seed.wrapping_sub(self.plan.seed);
        let others = document.pointer_mut("/wan/others").and_then(Value::as_array_mut);
        for other in others.into_iter().flatten() {
            if let Some(own) = other["seed"].as_u64() {
                other["seed"] = own.wrapping_add(step).into();
            }
        }
        let plan = document.to_string().parse();
        plan.map_err(|why| format!("{} is not a valid plan with the seed {seed}: {why}", self.path.display()))
    }
}
