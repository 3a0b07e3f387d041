//! Injects a plan's faults. Faults may overlap, and a short one never ends a longer one.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use lictor_machine::time::{elapsed, sleep};
use lictor_machine::{Shortage, net};
use lictor_sim::fault::Target;
use lictor_sim::fault::network::Cut;
use lictor_sim::plan::Zone;

use super::agent::Agent;
use super::lifecycle::{POLL, RELOAD, RESTART, STOP, end_by_signal, keep_down};
use super::run::Run;
use super::{files, operator, settings};
use crate::plan::{Fault, Kind};
use crate::random::Random;

/// The longest time that a restarting agent may be down without disturbing its clients.
const ROUTINE_DOWNTIME: Duration = Duration::from_secs(1);

/// The share of reads and writes that `short_io` cuts short, in parts per million.
const SHORT_IO_PPM: u32 = 300_000;

/// Waits for the start of the plan's fault with this number, and keeps the fault up until its end.
pub(super) async fn inject(run: Rc<Run>, number: usize) {
    let fault = &run.plan.faults[number];
    let random = &mut Random::new(run.plan.seed, &format!("fault {}", fault.at.as_millis()));
    sleep(fault.at).await;
    let mut targets = match fault.kind.target() {
        Some(Target::Zone(zone)) => resolve_zone(&run, zone, &fault.kind, random).await,
        Some(target) => vec![resolve(&run, target, &fault.kind, random).await],
        None => run.agents.iter().collect(),
    };

    // A zone's fault strikes the agents that it can affect. Any other fault needs all of its agents.
    let zone = run.plan.zones.of(targets[0].number).filter(|_| matches!(fault.kind.target(), Some(Target::Zone(_))));
    let name = if zone.is_none() && fault.kind.target().is_some() { &targets[0].name } else { "" };
    let first_obstacle = targets.iter().find_map(|agent| obstacle(&fault.kind, agent));
    targets.retain(|agent| obstacle(&fault.kind, agent).is_none());
    if let Some(obstacle) = first_obstacle.filter(|_| zone.is_none() || targets.is_empty()) {
        run.recorder.note(name, format_args!("fault {fault} is skipped, because {obstacle}"));
        return run.recorder.update(|totals| totals.skipped_faults += 1);
    }
    let victims = zone.map_or_default(|zone| {
        let names: Vec<&str> = targets.iter().map(|agent| agent.name.as_str()).collect();
        format!(" strikes zone {zone}: {}", names.join(" "))
    });
    run.recorder.note(name, format_args!("fault {fault}{victims}"));
    run.recorder.update(|totals| {
        totals.faults += 1;
        totals.struck_faults.insert(number);
    });
    run.recorder.count(format_args!("fault {}", fault.kind.key()));

    let length = fault.length.min(run.plan.duration - fault.at);
    match (&fault.kind, zone) {
        (kind, _) if kind.target().is_none() => hit_cluster(&run, fault, &[], length, random).await,
        (Kind::Partition(_), _) => hit_cluster(&run, fault, &targets, length, random).await,
        (_, None) => hit_agent(&run, fault, targets[0], length, random).await,
        (_, Some(_)) => {
            let mut randoms: Vec<Random> = targets.iter().map(|_| random.fork()).collect();
            let hits = targets.iter().zip(&mut randoms);
            join_all(hits.map(|(agent, random)| hit_agent(&run, fault, agent, length, random))).await;
        }
    }
}

/// Returns the reason why a fault cannot affect an agent now, if there is one.
fn obstacle(kind: &Kind, agent: &Agent) -> Option<&'static str> {
    let deletes = matches!(kind, Kind::DeleteFiles(_) | Kind::DeleteDirectory(_));
    let stops = matches!(kind, Kind::GracefulRestart(_) | Kind::Stop(_));
    let prevents_repair = matches!(kind, Kind::Crash(_) | Kind::PowerCut(_) | Kind::PowerLoss | Kind::FullDisk(_));
    let destroys_data =
        (deletes || prevents_repair) && agent.deletions.is_active() || stops && agent.lost_directories.is_active();
    let needs_signal = deletes || stops || matches!(kind, Kind::Reload(_));
    // An agent that is down already must not return in the middle of its zone's outage.
    let hits_zone = matches!(kind.target(), Some(Target::Zone(_)));
    let needs_process =
        needs_signal || !hits_zone && matches!(kind, Kind::Crash(_) | Kind::PowerCut(_) | Kind::Pause(_));
    if needs_process && !agent.host.is_running() {
        Some("the agent is down")
    } else if destroys_data {
        Some("a server has deleted files, and may hold its data only in memory")
    } else if deletes && !agent.is_server {
        Some("the agent is not a server")
    } else if deletes && agent.full_disks.is_active() {
        Some("the disk is full")
    } else if needs_signal && (agent.outages.is_active() || !agent.host.is_ready()) {
        Some("the agent is starting, reloading or stopping")
    } else {
        (needs_signal && agent.pauses.is_active()).then_some("the agent is paused")
    }
}

/// Returns the agent that `target` names now. A role prefers the agents that the fault can affect.
async fn resolve<'a>(run: &'a Rc<Run>, target: Target, kind: &Kind, random: &mut Random) -> &'a Agent {
    let leader = match target {
        Target::Host(number) => return &run.agents[number],
        Target::Leader | Target::Follower | Target::FollowingServer => operator::find_leader(run).await,
        Target::Zone(_) => unreachable!("a zone should be resolved to all of its agents"),
    };
    let has_role = |agent: &&Agent| match (target, leader) {
        (Target::Leader, Some(leader)) => agent.number == leader,
        (Target::Leader, None) => agent.is_server,
        (Target::FollowingServer, _) => agent.is_server && Some(agent.number) != leader,
        _ => Some(agent.number) != leader || run.agents.len() == 1,
    };
    let all: Vec<&Agent> = run.agents.iter().filter(has_role).collect();
    let disturbance = |agent: &Agent| {
        let is_away = agent.pauses.is_active() || agent.isolations.is_active();
        let is_full = matches!(kind, Kind::FullDisk(_)) && agent.full_disks.is_active();
        (obstacle(kind, agent).is_some(), !agent.host.is_running(), is_away, is_full)
    };
    let least = all.iter().map(|agent| disturbance(agent)).min();
    let best: Vec<&Agent> = all.into_iter().filter(|agent| Some(disturbance(agent)) == least).collect();
    random.pick(&best)
}

/// Returns the agents of the zone that `zone` names now.
async fn resolve_zone<'a>(run: &'a Rc<Run>, zone: Zone, kind: &Kind, random: &mut Random) -> Vec<&'a Agent> {
    let leader = match zone {
        Zone::Named(_) => 0,
        Zone::Leader | Zone::Follower => resolve(run, Target::Leader, kind, random).await.number,
    };
    let is_disturbed = |number: usize| {
        let agent = &run.agents[number];
        !agent.host.is_running() || agent.pauses.is_active() || agent.isolations.is_active()
    };
    let zone = random.pick(&run.plan.zones.candidates(zone, leader, run.plan.servers, is_disturbed));
    run.plan.zones.hosts(zone).into_iter().map(|number| &run.agents[number]).collect()
}

async fn hit_agent(run: &Rc<Run>, fault: &Fault, agent: &Agent, length: Duration, random: &mut Random) {
    let host = agent.host;
    match fault.kind {
        Kind::Reload(_) => reload(run, agent),
        Kind::GracefulRestart(_) => restart(run, agent, length).await,
        Kind::DeleteDirectory(_) => files::delete_directory(run, agent, length, random).await,
        Kind::ShortIo(_) => {
            let spell = agent.short_io.begin();
            host.set_short_io(SHORT_IO_PPM);
            sleep(length).await;
            drop(spell);
            host.set_short_io(if agent.short_io.is_active() { SHORT_IO_PPM } else { 0 });
        }
        _ => {
            let _disturbance = run.calm.disturb();
            disturb_agent(run, &fault.kind, agent, length, random).await;
        }
    }
}

async fn disturb_agent(run: &Run, kind: &Kind, agent: &Agent, length: Duration, random: &mut Random) {
    let host = agent.host;
    match kind {
        Kind::Crash(_) => keep_down(agent, async { host.kill() }, length).await,
        Kind::PowerCut(_) => keep_down(agent, async { host.power_off() }, length).await,
        Kind::Stop(_) => keep_down(agent, end_by_signal(run, agent, STOP), length).await,
        Kind::DeleteFiles(_) => files::delete_files(run, agent, length, random).await,
        Kind::Pause(_) => {
            let spell = agent.pauses.begin();
            host.set_paused(true);
            sleep(length).await;
            drop(spell);
            host.set_paused(agent.pauses.is_active());
        }
        Kind::FullDisk(_) => {
            let spell = agent.full_disks.begin();
            let blocks = !random.one_in(4);
            host.set_shortage(Shortage { blocks, inodes: !blocks || random.one_in(2) });
            sleep(length).await;
            drop(spell);
            if !agent.full_disks.is_active() {
                host.set_shortage(Shortage::default());
            }
        }
        other => unreachable!("`{}` should not be a disturbance of one agent", other.key()),
    }
}

async fn hit_cluster(run: &Run, fault: &Fault, targets: &[&Agent], length: Duration, random: &mut Random) {
    let _disturbance = run.calm.disturb();
    match &fault.kind {
        Kind::PowerLoss => {
            let mut downtime = || random.millis(0..=length.as_millis() as usize);
            join_all(run.agents.iter().map(|agent| keep_down(agent, async { agent.host.power_off() }, downtime())))
                .await;
        }
        Kind::Weather(loss_ppm) => {
            run.change_losses(|losses| losses.push(*loss_ppm));
            sleep(length).await;
            run.change_losses(|losses| {
                losses.remove(losses.iter().position(|loss| loss == loss_ppm).expect("the loss should be listed"));
            });
        }
        Kind::Partition(cut) => {
            let _isolations: Vec<_> = targets.iter().map(|agent| agent.isolations.begin()).collect();
            let pairs = run.agents.iter().flat_map(|from| run.agents.iter().map(move |to| (from, to)));
            let is_cut =
                |(from, to): &(&Agent, &Agent)| from.number != to.number && blocks(run, cut, targets, from, to);
            let links: Vec<_> = pairs.filter(is_cut).collect();
            links.iter().for_each(|(from, to)| net::cut(from.host, to.host));
            sleep(length).await;
            links.iter().for_each(|(from, to)| net::mend(from.host, to.host));
        }
        other => unreachable!("`{}` should have a target", other.key()),
    }
}

/// Returns whether a partition drops the packets from one agent to another. `targets` are the agents that it names.
fn blocks(run: &Run, cut: &Cut, targets: &[&Agent], from: &Agent, to: &Agent) -> bool {
    let count = run.agents.len();
    let is_hit = |agent: &Agent| match cut {
        Cut::Halves(side) | Cut::OneWay(side) => side.contains(&agent.number),
        _ => targets.iter().any(|target| target.number == agent.number),
    };
    match cut {
        Cut::Halves(_) | Cut::Alone(_) => is_hit(from) != is_hit(to),
        Cut::OneWay(_) | Cut::Mute(_) => is_hit(from) && !is_hit(to),
        Cut::Deaf(_) => !is_hit(from) && is_hit(to),
        Cut::Bridge(bridge) => {
            let is_low = |agent: &Agent| agent.number - usize::from(agent.number > *bridge) < (count - 1) / 2;
            from.number != *bridge && to.number != *bridge && is_low(from) != is_low(to)
        }
        Cut::Ring => ![1, count - 1].contains(&from.number.abs_diff(to.number)),
        Cut::Clients => run.plan.servers > 1 && (is_hit(from) && !to.is_server || is_hit(to) && !from.is_server),
    }
}

async fn restart(run: &Run, agent: &Agent, downtime: Duration) {
    let keeps_quorum = !agent.is_server || run.plan.servers >= 3;
    let _unrest = if keeps_quorum && downtime <= ROUTINE_DOWNTIME { run.calm.operate() } else { run.calm.disturb() };
    let _restart = agent.restarts.begin();
    keep_down(agent, end_by_signal(run, agent, RESTART), downtime).await;
    while agent.host.is_running() && !agent.host.is_ready() && !agent.outages.is_active() {
        sleep(POLL).await;
    }
}

/// Adds or removes `recursors`, which changes the limit on HTTP connections, and reloads the agent.
fn reload(run: &Run, agent: &Agent) {
    agent.has_recursors.set(!agent.has_recursors.get());
    if agent.has_recursors.get() {
        agent.limit_lowered_at.set(Some(elapsed()));
    }
    settings::write_own_file(run, agent).expect("the run's directory should be writable");
    agent.host.signal(RELOAD);
}
