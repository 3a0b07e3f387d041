//! Measurements of gossip: dissemination time, failure detection time, and false positives with slow members.
//!
//! The false positive measurement reproduces the experiment in the Lifeguard paper (Dadgar, Phillips, Currey:
//! "Lifeguard: Local Health Awareness for More Accurate Failure Detection", 2018). `docs/measurements/protocols.md` lists
//! the results.

mod anomalies;
mod network;
mod report;
mod spread;

use std::io::Write as _;
use std::path::{Path, PathBuf};

use lictor_core::gossip::Options;
use lictor_core::time::Duration;
use lictor_sim::swarm::processors;

use super::plot::{self, Figure};
use super::sample::Sample;

pub(crate) use anomalies::{MEMBERS, Outcome, Rhythm, Total};
pub(crate) use spread::Point;

/// Options of the experiment.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    /// Seed for the random number generator
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Number of threads, which does not affect the results [default: one per CPU]
    #[arg(long)]
    pub(crate) jobs: Option<usize>,
    /// Write the figures to this directory as SVG files
    #[arg(long, value_name = "DIR")]
    pub(crate) svg: Option<PathBuf>,
    /// Number of members in the largest gossip pool. The pool size starts at 8 and doubles up to this number; 0 skips
    /// these measurements. Memory use grows quadratically, to about 9 GB at 4,096 members
    #[arg(long, default_value_t = 4_096)]
    pub(crate) largest: usize,
    /// Number of repetitions of each test with slow members; 0 skips these tests
    #[arg(long, default_value_t = 1)]
    pub(crate) repetitions: u64,
}

/// Size of the smallest pool.
const SMALLEST: usize = 8;
/// The approximate total number of members to simulate for each pool size. The smaller the pools, the more of them are
/// simulated.
const MEMBERS_PER_SIZE: usize = 8_192;
/// Maximum number of pools of one size.
const MAX_POOLS: usize = 40;
/// Pools with more members than this are simulated one at a time, to save memory.
const LARGE: usize = 2_048;

/// The numbers of slow members to test.
const SLOW: [usize; 5] = [1, 4, 8, 16, 32];
/// The stall durations of slow members, in milliseconds. These are a subset of the paper's values.
const SILENT_MS: [u64; 3] = [2_048, 8_192, 32_768];
/// How long slow members run between stalls, in milliseconds. These are a subset of the paper's values.
const WORKING_MS: [u64; 2] = [64, 1_024];

/// A named gossip configuration.
#[derive(Clone, Debug)]
pub(crate) struct Setting {
    /// The name shown in the tables.
    pub(crate) name: String,
    /// Gossip options.
    pub(crate) options: Options,
}

/// The results for one configuration.
#[derive(Clone, Debug)]
pub(crate) struct Row {
    /// The configuration that was tested.
    pub(crate) setting: Setting,
    /// Results by the number of slow members.
    pub(crate) by_slow: Vec<(usize, Total)>,
    /// The results summed over all trials, regardless of how many members were slow.
    pub(crate) total: Total,
    /// The failure detection times in pools without slow members, as
    /// `(time until one member knows, time until all members know)`.
    pub(crate) quiet: (Sample, Sample),
}

/// Runs the experiment, and returns its tables.
///
/// # Errors
/// Returns an error message if a figure cannot be written.
pub(crate) fn conduct(args: &Args) -> Result<String, String> {
    let jobs = args.jobs.unwrap_or_else(processors);
    let mut text = String::new();
    if args.largest >= SMALLEST {
        let points = sizes(args, jobs);
        write_figure(args.svg.as_deref(), "gossip-size.svg", &report::size_figure(&points))?;
        text.push_str(&report::size_tables(args, &points));
    }
    if args.repetitions > 0 {
        let rows: Vec<Row> = settings().into_iter().map(|setting| run(setting, args, jobs)).collect();
        write_figure(args.svg.as_deref(), "gossip-lifeguard.svg", &report::lifeguard_figure(&rows))?;
        text.push_str(&report::lifeguard_tables(args, &rows));
    }
    Ok(text)
}

/// Prints a progress message to standard error, ignoring write errors.
fn progress(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

fn sizes(args: &Args, jobs: usize) -> Vec<Point> {
    let sizes =
        std::iter::successors(Some(SMALLEST), |size| size.checked_mul(2)).take_while(|size| *size <= args.largest);
    sizes
        .map(|size| {
            let pools = (MEMBERS_PER_SIZE / size).clamp(2, MAX_POOLS) as u64;
            let jobs = if size > LARGE { 1 } else { jobs };
            progress(&format!("pools of {size} members …"));
            spread::measure(size, pools, args.seed, jobs, &Options::default())
        })
        .collect()
}

/// Returns the configurations to compare: plain SWIM, each Lifeguard component alone, full Lifeguard, and Lifeguard
/// with other suspicion timeouts.
fn settings() -> Vec<Setting> {
    let lifeguard = Options::default();
    let swim = Options { awareness_max: 1, suspicion_max_mult: 1, buddy: false, ..lifeguard.clone() };
    let (awareness_max, suspicion_max_mult) = (lifeguard.awareness_max, lifeguard.suspicion_max_mult);
    let named = |name: &str, options: Options| Setting { name: name.to_owned(), options };
    let mut all = vec![
        named("SWIM", swim.clone()),
        named("LHA-Probe", Options { awareness_max, ..swim.clone() }),
        named("LHA-Suspicion", Options { suspicion_max_mult, ..swim.clone() }),
        named("Buddy System", Options { buddy: true, ..swim }),
        named("Lifeguard", lifeguard.clone()),
    ];
    for (suspicion_mult, suspicion_max_mult) in [(2, 6), (3, 6)] {
        let name = format!("Lifeguard, α={suspicion_mult} β={suspicion_max_mult}");
        all.push(named(&name, Options { suspicion_mult, suspicion_max_mult, ..lifeguard.clone() }));
    }
    all
}

fn rhythms() -> Vec<Rhythm> {
    let each = |silent: u64| {
        WORKING_MS
            .map(|working| Rhythm { silent: Duration::from_millis(silent), working: Duration::from_millis(working) })
    };
    SILENT_MS.into_iter().flat_map(each).collect()
}

fn run(setting: Setting, args: &Args, jobs: usize) -> Row {
    progress(&format!("slow members, {} …", setting.name));
    let rhythms = rhythms();
    let test = |slow: usize| anomalies::test_all(&setting.options, slow, &rhythms, args.repetitions, args.seed, jobs);
    let outcomes: Vec<(usize, Vec<Outcome>)> = SLOW.into_iter().map(|slow| (slow, test(slow))).collect();
    let total = Total::of(&outcomes.iter().flat_map(|(_, outcomes)| outcomes.clone()).collect::<Vec<_>>());
    let by_slow = outcomes.iter().map(|(slow, outcomes)| (*slow, Total::of(outcomes))).collect();
    let quiet = anomalies::quiet_deaths(&setting.options, QUIET_POOLS, args.seed, jobs);
    Row { setting, by_slow, total, quiet }
}

/// Number of pools to simulate for each configuration when no member is slow.
const QUIET_POOLS: u64 = 40;

fn write_figure(folder: Option<&Path>, name: &str, figure: &Figure) -> Result<(), String> {
    let Some(folder) = folder else { return Ok(()) };
    let path = folder.join(name);
    std::fs::write(&path, plot::svg(figure)?).map_err(|why| format!("cannot write {}: {why}", path.display()))
}
