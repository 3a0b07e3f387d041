//! Runs each server's schedule of automatic snapshots, as the real agent process does. The backup directory is
//! simulated by a set of file names. An attempt to save a snapshot may be slow, fail, or be interrupted by a crash.
//!
//! [`model`] checks each decision that a schedule makes. This module checks that the schedule's status reports reach
//! all agents.

mod model;
mod time_lapse;

use std::collections::BTreeSet;

use lictor_core::api::{Response, agent};
use lictor_core::config::Config;
use lictor_core::gossip::{self, Tags};
use lictor_core::id::CallId;
use lictor_core::io::Input;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

use super::{HostChange, Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, World};
use crate::world::stats::{Counts, counts};
use model::{Checked, Now, Status, TAG};

pub(super) const KIND: Kind = Kind {
    key: "backups",
    draw: |rng, _| {
        json(&Settings {
            interval_ms: *rng.pick(&[1_000, 2_000, 4_000, 12_000]),
            retain: rng.between(1, 4) as usize,
            failure_percent: *rng.pick(&[0, 20, 60]),
            shares_directory: rng.one_in(3),
            free_tag_bytes: rng.between(100, 260) as usize,
        })
    },
    build: |_, settings| {
        let settings: Settings = read(settings)?;
        if settings.interval_ms < 100 || settings.free_tag_bytes < 100 {
            return Err("`interval_ms` and `free_tag_bytes` must each be at least 100".to_owned());
        }
        let (servers, directories) = (Vec::new(), Vec::new());
        Ok(Box::new(Backups { settings, rng: Rng::seeded(0), servers, directories, counts: Saved::default() }))
    },
};

const POLL: Duration = Duration::from_millis(250);

/// The size limit of a member's gossip tags.
const MAX_TAG_BYTES: usize = 512;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    interval_ms: u64,
    retain: usize,
    /// The probability, in percent, that an attempt fails.
    failure_percent: u64,
    /// Whether all servers use the same directory.
    shares_directory: bool,
    /// How many bytes of a server's gossip tags remain free for the datacenter ID and the backup status report.
    free_tag_bytes: usize,
}

counts! {
    /// Counts of the attempts to save a snapshot.
    Saved {
        /// Attempts that succeeded.
        saved: "saved",
        /// Attempts that failed.
        failed: "failed",
        /// Snapshots that retention deleted.
        deleted: "deleted",
        /// Schedules that ran with accelerated clocks.
        time_lapses: "time lapses",
    }
}

/// The driver of one running server's schedule.
#[derive(Debug)]
struct Server {
    schedule: Checked,
    /// The pending request for the member list.
    call: Option<CallId>,
    /// The time at which the attempt in progress ends.
    done_at: Instant,
}

#[derive(Debug)]
struct Backups {
    settings: Settings,
    rng: Rng,
    /// The driver on each host, if the host runs a server.
    servers: Vec<Option<Server>>,
    directories: Vec<BTreeSet<String>>,
    counts: Saved,
}

fn now_at(world: &World, host: usize) -> Now {
    let (host, now) = (&world.hosts[host], world.now());
    Now { local: host.clock.local(now), wall: host.time_of_day(now) }
}

fn size_of_tags(tags: &Tags) -> usize {
    tags.iter().map(|(key, value)| key.len() + value.len() + 4).sum()
}

/// Checks that a server advertises its backup report in its gossip tags. If the report contains an error message, the
/// message must be truncated to fit.
fn check_tag(world: &World, host: usize, (interval, last_good, cause): &Status) -> CheckOutcome {
    let target = &world.hosts[host];
    let own = world.agent(host).and_then(|agent| agent.gossip().member(&target.config.name));
    // A leaving agent no longer changes its tags.
    let is_settled = target.inbox.is_empty() && target.leaving.is_none() && !target.has_left;
    let Some(own) = own.filter(|own| is_settled && own.status() == gossip::Status::Alive) else { return Ok(()) };
    let mut tags = Tags::clone(&own.tags);
    let found = tags.remove(TAG);
    let last_good = last_good.map_or_else(String::new, |time| time.as_millis().to_string());
    let cause = cause.as_deref().unwrap_or_default();
    let expected = [120, 60, 15]
        .map(|limit| format!("{},{last_good},{}", interval.as_millis(), &cause[..cause.floor_char_boundary(limit)]))
        .into_iter()
        .find(|tag| size_of_tags(&tags) + TAG.len() + tag.len() + 4 <= MAX_TAG_BYTES);
    require!(
        found == expected,
        "backups/report-advertised",
        [Host(host)],
        "{} advertises the backup report {found:?} instead of {expected:?}",
        name(host)
    );
    Ok(())
}

impl Backups {
    const fn directory_of(&self, host: usize) -> usize {
        if self.settings.shares_directory { 0 } else { host }
    }

    fn start(&mut self, world: &World, host: usize) {
        let (config, Settings { interval_ms, retain, .. }) = (&world.hosts[host].config, self.settings);
        let (interval, files) = (Duration::from_millis(interval_ms), &self.directories[self.directory_of(host)]);
        self.servers[host] = (config.server && world.agent(host).is_some()).then(|| Server {
            schedule: Checked::start(&config.datacenter, interval, retain, now_at(world, host), files),
            call: None,
            done_at: Instant::ZERO,
        });
    }

    fn poll(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let (now, directory) = (now_at(world, host), self.directory_of(host));
        let (Some(server), Some(view)) = (&mut self.servers[host], world.hosts[host].view.clone()) else {
            return Ok(());
        };
        if let Some(status) = &server.schedule.published {
            check_tag(world, host, status)?;
        }
        if server.schedule.is_saving() && server.done_at <= world.now() {
            let fails = self.rng.percent(self.settings.failure_percent);
            let cause = fails.then(|| "no space, größe: ".repeat(*self.rng.pick(&[1, 9])));
            self.counts.deleted += server.schedule.finish(now, cause, &mut self.directories[directory])?;
            self.counts.saved += u64::from(!fails);
            self.counts.failed += u64::from(fails);
            if !fails && self.rng.one_in(10) {
                server.schedule.handle_failure(now, "cannot delete a file");
            }
        }
        if server.schedule.needs_members(now, &view)? && server.call.is_none() {
            let ask = Ask::new(agent::Request::Members { wan: false }).with_token(None);
            server.call = world.ask(host, ask.by(host).within(Duration::from_secs(5)));
        }
        if let Some(report) = server.schedule.poll_report(now)? {
            world.log_line(&format!("{} publishes {report:?}", name(host)));
            world.feed(host, Input::Backups(report));
        }
        if self.rng.one_in(8) && time_lapse::is_possible(&view) {
            self.counts.time_lapses += 1;
            time_lapse::run(&mut self.rng, &view)?;
        }
        Ok(())
    }
}

impl Workload for Backups {
    fn name(&self) -> &'static str {
        "backups"
    }

    fn configure(&self, _: usize, config: &mut Config) {
        // The revision is part of a tag, so a long revision leaves little space for the report.
        let used = size_of_tags(&config.identity().tags) + self.settings.free_tag_bytes;
        config.settings.revision.push_str(&"0".repeat(MAX_TAG_BYTES.saturating_sub(used)));
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng("backups", 0);
        self.servers.resize_with(world.host_count(), || None);
        self.directories = vec![model::foreign_files(&world.hosts[0].config.datacenter); world.host_count()];
        (0..world.host_count()).for_each(|host| self.start(world, host));
        world.set_timer(POLL, 0);
        Ok(())
    }

    fn handle_host(&mut self, world: &mut World, host: usize, change: HostChange) -> CheckOutcome {
        match (change, self.servers.get_mut(host)) {
            // The hosts first start before the workload begins.
            (_, None) => {}
            (HostChange::Started, _) => self.start(world, host),
            (_, Some(server)) => *server = None,
        }
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        if !world.has_clients() {
            return Ok(());
        }
        world.set_timer(POLL, 0);
        for host in 0..world.host_count() {
            if !world.hosts[host].is_paused(world.now()) {
                self.poll(world, host)?;
            }
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let (host, now, directory) = (call.host, now_at(world, call.host), self.directory_of(call.host));
        let Some(server) = self.servers[host].as_mut().filter(|server| server.call == Some(id)) else { return Ok(()) };
        server.call = None;
        let (Answer::Reply(Ok(Response::Members(members))), Some(view)) = (answer, world.hosts[host].view.clone())
        else {
            return Ok(());
        };
        server.schedule.handle_members(now, &members)?;
        if let Some(save) = server.schedule.poll_save(now, &view, &mut self.directories[directory])? {
            world.log_line(&format!("{} starts to save {}", name(host), save.name));
            server.done_at = world.now() + Duration::from_millis(*self.rng.pick(&[0, 0, 600, 3_000]));
        }
        Ok(())
    }

    /// Checks that every agent shows the last report of every server.
    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        for (host, server) in world.agents() {
            let member = server.gossip().name().as_str();
            let tag_in = |pool: &gossip::Gossip| pool.member(member).and_then(|it| it.tags.get(TAG).cloned());
            let expected = tag_in(server.gossip());
            for (other, agent) in world.agents() {
                let found = tag_in(agent.gossip());
                require!(
                    found == expected,
                    "backups/report-spreads",
                    [Host(other), Host(host)],
                    "{} shows the backup report {found:?} for {}, which advertises {expected:?}",
                    name(other),
                    name(host)
                );
            }
        }
        Ok(())
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.settling_time() + world.time_to_see_all() * 3
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("backups", self.counts.named())]
    }
}
