//! Scripts that drive the cluster to the initial state of a search.

use super::server::Input;
use super::world::{Atlas, Step, World};

/// A cluster that is driven by explicit steps.
pub(crate) struct Script<'a> {
    atlas: &'a mut Atlas,
    pub(crate) world: World,
    /// The descriptions of the steps taken so far.
    pub(crate) lines: Vec<String>,
    /// The packets delivered since the last timeout. The script does not deliver them again.
    arrived: Vec<Input>,
}

impl<'a> Script<'a> {
    pub(crate) const fn new(atlas: &'a mut Atlas, world: World) -> Self {
        Self { atlas, world, lines: Vec::new(), arrived: Vec::new() }
    }

    /// Executes the first available step that satisfies the predicate `chosen` and changes the state. Returns `false`
    /// if there is no such step.
    fn take_first(&mut self, chosen: impl Fn(&Atlas, Step) -> bool) -> bool {
        for step in self.atlas.steps(&self.world) {
            if self.arrived.contains(&step.input) || !chosen(self.atlas, step) {
                continue;
            }
            if matches!(step.input, Input::Packet(_)) {
                self.arrived.push(step.input);
            }
            self.lines.push(self.atlas.describe(step));
            match self.atlas.take(&self.world, step) {
                Ok(next) if next == self.world => drop(self.lines.pop()),
                Ok(next) => {
                    self.world = next;
                    return true;
                }
                Err(broken) => panic!("{}\n{broken}", self.lines.join("\n")),
            }
        }
        false
    }

    /// Applies an input to a server.
    pub(crate) fn input(mut self, server: usize, input: Input) -> Self {
        assert!(
            self.take_first(|_, step| step.server == Some(server) && step.input == input),
            "{input:?} is impossible"
        );
        self
    }

    /// Advances time to a server's deadline and fires its timeout.
    pub(crate) fn time_out(mut self, server: usize) -> Self {
        while !self.atlas.facts(&self.world, server).is_due {
            assert!(self.take_first(|_, step| step.server.is_none()), "nothing is due");
        }
        self.arrived.clear();
        self.input(server, Input::Timeout)
    }

    /// Completes writes and delivers packets among `servers`, until nothing is pending or `done` returns `true`.
    fn run(&mut self, servers: &[usize], done: impl Fn(&Self) -> bool) {
        let among = |atlas: &Atlas, step: Step| match step.input {
            Input::Persisted => step.server.is_some_and(|server| servers.contains(&server)),
            Input::Packet(packet) => atlas.route(packet).iter().all(|server| servers.contains(server)),
            _ => false,
        };
        while !done(self) && self.take_first(among) {}
    }

    /// Completes writes and delivers packets among `servers` until nothing is pending.
    pub(crate) fn settle(mut self, servers: &[usize]) -> Self {
        self.run(servers, |_| false);
        self
    }

    /// Drops all packets in flight, then elects `server` with the vote of `voter`. Stops as soon as `server` becomes
    /// the leader.
    pub(crate) fn elect(mut self, server: usize, voter: usize) -> Self {
        self = self.lose_packets();
        let before = self.atlas.facts(&self.world, server).term;
        let leads = |script: &Self| {
            let facts = script.atlas.facts(&script.world, server);
            facts.is_leader && facts.term > before
        };
        for _ in 0..10 {
            self = self.time_out(server);
            self.run(&[server, voter], leads);
            if leads(&self) {
                return self;
            }
        }
        panic!("{}\nand nobody is elected", self.lines.join("\n"));
    }

    /// Makes `server` a candidate by giving it the pre-vote of `voter`. Then lets `server` send its vote requests.
    pub(crate) fn campaign(mut self, server: usize, voter: usize) -> Self {
        let before = self.atlas.facts(&self.world, server).term;
        self = self.time_out(server);
        self.run(&[server, voter], |script| script.atlas.facts(&script.world, server).term > before);
        self.input(server, Input::Persisted)
    }

    /// Drops all packets in flight.
    pub(crate) fn lose_packets(mut self) -> Self {
        self.atlas.lose_packets(&mut self.world);
        self
    }
}
