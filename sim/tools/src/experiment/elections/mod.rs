//! Measures the time without a leader after a crash, for different election timeouts.
//!
//! This reproduces figure 16 of Ongaro and Ousterhout's paper ("In Search of an Understandable Consensus Algorithm",
//! 2014). `docs/measurements/protocols.md` lists the results and the differences from the paper.

mod report;
mod trial;

use std::path::PathBuf;

use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use lictor_sim::swarm::processors;

use super::plot;
use super::sample::Sample;
use crate::parallel::run_parallel;

pub(crate) use trial::Outcome;

/// Options of the experiment.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of elections for each timeout range
    #[arg(long, default_value_t = 1_000)]
    pub(crate) elections: u64,
    /// Seed for the random number generator
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Number of threads, which does not affect the results [default: one per CPU]
    #[arg(long)]
    pub(crate) jobs: Option<usize>,
    /// Write the figure to this SVG file
    #[arg(long, value_name = "FILE")]
    pub(crate) svg: Option<PathBuf>,
    /// Disable pre-vote, as in the Raft paper
    #[arg(long)]
    pub(crate) without_pre_vote: bool,
    /// Give all servers identical logs, so that any server can win. In the Raft paper, the log lengths differ
    #[arg(long)]
    pub(crate) equal_logs: bool,
    /// Range of link latencies, in microseconds
    #[arg(long, value_name = "A..B", default_value = "500..1500", value_parser = parse_range)]
    pub(crate) latency_us: (u64, u64),
    /// Range of disk write latencies, in microseconds
    #[arg(long, value_name = "A..B", default_value = "3000..8000", value_parser = parse_range)]
    pub(crate) disk_us: (u64, u64),
    /// Maximum random delay before a server notices a timeout, in microseconds. Without this jitter, servers with equal
    /// timeouts stay in lockstep
    #[arg(long, value_name = "MAX", default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(..=LONGEST_US))]
    pub(crate) late_us: u64,
}

/// The election settings under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Election {
    /// The minimum election timeout.
    pub(crate) timeout: Duration,
    /// The maximum random time added to the timeout.
    pub(crate) spread: Duration,
    /// Whether pre-vote is enabled.
    pub(crate) pre_vote: bool,
}

/// The servers' environment, which is the same for every election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TrialConfig {
    /// The range of link latencies, in microseconds. Each link gets a fixed random latency in this range.
    pub(crate) latency_us: (u64, u64),
    /// Maximum additional random delay of a message, in microseconds.
    pub(crate) jitter_us: u64,
    /// Range of disk write latencies, in microseconds.
    pub(crate) disk_us: (u64, u64),
    /// Maximum delay before a server notices a timeout, in microseconds.
    pub(crate) late_us: u64,
    /// Whether all servers have the same log when the leader fails. If false, only two of the four remaining servers
    /// are up to date enough to win the election.
    pub(crate) equal_logs: bool,
    /// The timeout for one election trial.
    pub(crate) timeout: Duration,
}

/// Results of all elections with the same timeouts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Point {
    /// The election settings that were used.
    pub(crate) election: Election,
    /// Times without a leader.
    pub(crate) downtime: Sample,
    /// The duration of the successful voting round in each election. It is measured from the start of the winner's term
    /// until the winner has a majority.
    pub(crate) ballot: Sample,
    /// The share of elections that needed more than one term, in thousandths.
    pub(crate) more_terms_permille: u64,
    /// The share of elections that needed more than one attempt, in thousandths. In these elections, either the winner
    /// timed out more than once or no server won.
    pub(crate) more_attempts_permille: u64,
}

/// The election timeout ranges from the upper graph of the Raft paper's experiment, in milliseconds. All ranges start
/// at 150 ms, and each is wider than the last.
const WIDTHS: [(u64, u64); 6] = [(150, 150), (150, 151), (150, 155), (150, 175), (150, 200), (150, 300)];
/// Timeout ranges in the paper's lower graph, in milliseconds. Each maximum is twice the minimum.
const SCALES: [(u64, u64); 5] = [(12, 24), (25, 50), (50, 100), (100, 200), (150, 300)];

/// Time limit for one election, which matches the end of the time axis in the paper's upper graph.
const TIMEOUT: Duration = Duration::from_secs(100);

/// Maximum latency that the options accept, in microseconds.
const LONGEST_US: u64 = 10_000_000;

/// Runs the experiment, and returns its tables.
///
/// # Errors
/// Returns an error message if the number of elections is zero or the figure cannot be written.
pub(crate) fn conduct(args: &Args) -> Result<String, String> {
    if args.elections == 0 {
        return Err("--elections must be greater than 0".to_owned());
    }
    let environment = TrialConfig {
        latency_us: args.latency_us,
        jitter_us: 1_000,
        disk_us: args.disk_us,
        late_us: args.late_us,
        equal_logs: args.equal_logs,
        timeout: TIMEOUT,
    };
    let jobs = args.jobs.unwrap_or_else(processors);
    let series = |choices: &[(u64, u64)]| -> Vec<Point> {
        let choices = choices.iter().map(|(low, high)| Election::between(*low, *high, !args.without_pre_vote));
        choices.map(|election| hold_all(&election, &environment, args.seed, args.elections, jobs)).collect()
    };
    let (widths, scales) = (series(&WIDTHS), series(&SCALES));
    if let Some(path) = &args.svg {
        let text = plot::svg(&report::figure(&widths, &scales, !args.without_pre_vote))?;
        std::fs::write(path, text).map_err(|why| format!("cannot write {}: {why}", path.display()))?;
    }
    Ok(report::tables(args, &widths, &scales))
}

/// Runs `elections` trials with the given settings. The `n`th trial uses the same logs, links and disks regardless of
/// the settings.
pub(crate) fn hold_all(
    election: &Election,
    environment: &TrialConfig,
    seed: u64,
    elections: u64,
    jobs: usize,
) -> Point {
    let mut rng = Rng::seeded(seed);
    let seeds: Vec<u64> = (0..elections).map(|_| rng.u64()).collect();
    let outcomes = run_parallel(elections, jobs, |n| trial::hold(election, environment, seeds[n as usize]));
    let permille = |which: fn(&Outcome) -> bool| {
        let count = outcomes.iter().filter(|outcome| which(outcome)).count() as u64;
        (count * 1_000).div_ceil(elections.max(1))
    };
    Point {
        election: *election,
        downtime: Sample::new(outcomes.iter().map(|outcome| outcome.downtime)),
        ballot: Sample::new(outcomes.iter().filter(|outcome| outcome.ballot.is_some()).map(|outcome| outcome.ballot)),
        more_terms_permille: permille(|outcome| outcome.terms > 1),
        more_attempts_permille: permille(|outcome| outcome.attempts != 1),
    }
}

impl Election {
    /// Returns settings with an election timeout between `low` and `high` milliseconds.
    pub(crate) fn between(low: u64, high: u64, pre_vote: bool) -> Self {
        let (timeout, longest) = (Duration::from_millis(low), Duration::from_millis(high));
        Self { timeout, spread: longest.saturating_sub(timeout), pre_vote }
    }
}

fn parse_range(text: &str) -> Result<(u64, u64), String> {
    let number =
        |text: &str| text.parse::<u64>().map_err(|_| format!("`{text}` is not a whole number of microseconds"));
    let (low, high) = text.split_once("..").ok_or("expected a range in the form A..B, for example 500..1500")?;
    let (low, high) = (number(low)?, number(high)?);
    match (low <= high, high <= LONGEST_US) {
        (true, true) => Ok((low, high)),
        (false, _) => Err(format!("the range {low}..{high} is empty: the start must not be greater than the end")),
        (_, false) => Err(format!("the end of the range must be at most 10000000 microseconds, but is {high}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENVIRONMENT: TrialConfig = TrialConfig {
        latency_us: (500, 1_500),
        jitter_us: 1_000,
        disk_us: (3_000, 8_000),
        late_us: 1_000,
        equal_logs: false,
        timeout: TIMEOUT,
    };

    fn point(low: u64, high: u64, pre_vote: bool, seed: u64) -> Point {
        hold_all(&Election::between(low, high, pre_vote), &ENVIRONMENT, seed, 300, 2)
    }

    fn median(point: &Point) -> Duration {
        point.downtime.percentile(50).expect("half of the elections end")
    }

    #[test]
    fn experiment_is_deterministic() {
        for pre_vote in [true, false] {
            let election = Election::between(150, 155, pre_vote);
            let once = hold_all(&election, &ENVIRONMENT, 7, 30, 1);
            assert_eq!(once, hold_all(&election, &ENVIRONMENT, 7, 30, 3));
            assert_ne!(once, hold_all(&election, &ENVIRONMENT, 8, 30, 1));
        }
    }

    #[test]
    fn longer_timeouts_increase_the_time_without_a_leader() {
        let medians = SCALES.map(|(low, high)| median(&point(low, high, true, 1)));
        assert!(medians.is_sorted_by(|shorter, longer| shorter < longer), "{medians:?}");
    }

    #[test]
    fn no_election_ends_before_the_shortest_timeout() {
        for pre_vote in [true, false] {
            let point = point(150, 300, pre_vote, 2);
            let least = point.downtime.percentile(0).unwrap();
            // The crash occurs up to 75 ms after the heartbeat. The election then takes the rest of the timeout, two
            // writes and two messages.
            assert!(least >= Duration::from_millis(75 + 3 + 3 + 1), "{least:?}");
            assert!(point.downtime.percentile(50).unwrap() >= least + Duration::from_millis(20));
        }
    }

    #[test]
    fn randomness_makes_split_votes_rare() {
        for (pre_vote, seed) in [(true, 3), (false, 3), (true, 4), (false, 4)] {
            let (narrow, wide) = (point(150, 151, pre_vote, seed), point(150, 300, pre_vote, seed));
            let (narrow, wide) = (narrow.more_attempts_permille, wide.more_attempts_permille);
            assert!(wide <= 60, "{wide} in a thousand needed another attempt, pre-votes: {pre_vote}");
            assert!(narrow > wide + 30, "{narrow} and {wide} in a thousand, pre-votes: {pre_vote}");
        }
    }

    /// Checks that pre-votes reduce the number of terms per election. Without pre-votes, a server starts a new term
    /// even if its log is too short for it to win.
    #[test]
    fn pre_votes_avoid_futile_terms() {
        let (with, without) = (point(150, 300, true, 6), point(150, 300, false, 6));
        assert!(with.more_terms_permille <= 30, "{} in a thousand", with.more_terms_permille);
        assert!((400..=650).contains(&without.more_terms_permille), "{} in a thousand", without.more_terms_permille);
    }

    #[test]
    fn pre_votes_help_without_randomness() {
        let (with, without) = (point(150, 150, true, 5), point(150, 150, false, 5));
        assert_eq!(with.downtime.given_up(), 0);
        let (with, without) = (median(&with), without.downtime.percentile(50).unwrap_or(TIMEOUT));
        assert!(with * 10 < without, "{with:?} with pre-votes, {without:?} without");
    }

    /// Checks that elections need more attempts when all logs are equal, because all four surviving servers compete.
    /// When the logs differ, pre-vote keeps two of those servers from becoming candidates.
    #[test]
    fn equal_logs_allow_more_candidates() {
        let election = Election::between(150, 150, true);
        let equal = hold_all(&election, &TrialConfig { equal_logs: true, ..ENVIRONMENT }, 8, 300, 2);
        assert_eq!(equal.downtime.given_up(), 0);
        let (equal, different) = (equal.more_attempts_permille, point(150, 150, true, 8).more_attempts_permille);
        assert!(equal > 800 && different < 250, "{equal} and {different} in a thousand");
    }

    #[test]
    fn ranges_are_parsed() {
        assert_eq!(parse_range("3..7"), Ok((3, 7)));
        assert_eq!(parse_range("0..0"), Ok((0, 0)));
        for nonsense in ["", "3", "7..3", "a..b", "-1..2", "1..99999999999"] {
            assert!(parse_range(nonsense).is_err(), "{nonsense}");
        }
    }
}
