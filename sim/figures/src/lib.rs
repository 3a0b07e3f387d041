//! Measures what faults cost the clients of a cluster. docs/reference/plans.md defines the figures.
//!
//! A driver, which is a simulator or a benchmark of real agents, passes timestamped [`Event`]s to a [`Meter`], and gets
//! [`Figures`]. The driver reports the state of the agents. The clients report the rest, and the [`Application`] is a client
//! that measures every figure. The crate performs no I/O.

mod application;
mod discovery;
mod event;
mod figures;
mod locks;
mod meter;
mod outage;
mod runs;
mod seconds;
mod text;
mod topology;

pub use application::{Application, KEY_PREFIX, SERVICE};
pub use event::{Event, Observation, Outcome};
pub use figures::{Figures, Latency, Period, percentile};
pub use meter::Meter;
pub use runs::{Runs, Spread};
pub use text::{Line, span};
pub use topology::Topology;
