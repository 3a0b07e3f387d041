//! Tests individual engine components with random inputs, and compares the results with models. Whole-cluster
//! simulations are not enough: they rarely push a component to its limits, and retries hide many bugs.

mod downloads;
mod frames;
mod group;
mod images;
mod storage;

use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::{Kind, Workload};
use crate::check::CheckOutcome;
use crate::kernel::World;
use crate::stats::Counts;
use storage::{follower, recovery, writer};

pub(super) const KIND: Kind = Kind {
    key: "components",
    draw: |_, _| serde_json::json!(Settings::default()),
    build: |_, settings| {
        let settings = serde_json::from_value(settings).map_err(|why| why.to_string())?;
        Ok(Box::new(Components { settings, ..Components::default() }))
    },
};

/// The interval between two rounds.
const INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Component {
    RaftGroup,
    LogFiles,
    DataDirectory,
    Follower,
    Downloads,
    Images,
    Frames,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Settings {
    /// The components that each round tests.
    components: Vec<Component>,
    rounds: u8,
}

impl Default for Settings {
    fn default() -> Self {
        use Component::{DataDirectory, Downloads, Follower, Frames, Images, LogFiles, RaftGroup};
        Self { components: vec![RaftGroup, LogFiles, DataDirectory, Follower, Downloads, Images, Frames], rounds: 8 }
    }
}

#[derive(Debug, Default)]
struct Components {
    settings: Settings,
    group: group::Counted,
    writer: writer::Counted,
    recovery: recovery::Counted,
    follower: follower::Counted,
    downloads: downloads::Counted,
    images: images::Counted,
    frames: frames::Counted,
}

impl Workload for Components {
    fn name(&self) -> &'static str {
        "components"
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        for round in 0..self.settings.rounds {
            world.set_timer(INTERVAL * round.into(), round.into());
        }
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, round: u64) -> CheckOutcome {
        let config = &world.hosts[0].config;
        for component in &self.settings.components {
            let rng = &mut world.rng("components", 8 * round as usize + *component as usize);
            match component {
                Component::RaftGroup => group::run(rng, &mut self.group),
                Component::LogFiles => (0..3).try_for_each(|_| writer::run(rng, &mut self.writer)),
                Component::DataDirectory => (0..8).try_for_each(|_| recovery::run(rng, &mut self.recovery, config)),
                Component::Follower => (0..2).try_for_each(|_| follower::run(rng, &mut self.follower)),
                Component::Downloads => downloads::run(rng, &mut self.downloads),
                Component::Images => (0..100).try_for_each(|_| images::run(rng, &mut self.images)),
                Component::Frames => (0..400).try_for_each(|_| frames::run(rng, &mut self.frames)),
            }?;
        }
        Ok(())
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![
            ("raft group", self.group.named()),
            ("log files", self.writer.named()),
            ("data directory", self.recovery.named()),
            ("follower storage", self.follower.named()),
            ("downloads", self.downloads.named()),
            ("images", self.images.named()),
            ("frames", self.frames.named()),
        ]
    }
}
