//! Directed tests of whole agents on the simulator's [`Cluster`](lictor_sim::Cluster). The tests share one binary,
//! because each additional binary would link the engine and the simulator again.

mod api;
mod changes;
mod exec;
mod hostile_peers;
mod pool;
mod quiet;
mod registrations;
mod servers;
mod support;
mod wan;
