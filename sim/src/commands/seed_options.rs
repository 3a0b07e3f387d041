//! The options that both simulators share. `lictor-madsim` links to this file.

use std::fs;
use std::hash::{BuildHasher as _, RandomState};
use std::num::NonZeroU64;
use std::ops::Range;
use std::path::Path;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

/// The end of a range of seeds that was written as `A..`.
pub(crate) const OPEN_END: u64 = u64::MAX;

/// The seeds at which `--fresh` may start. Lower seeds are likely to have run before.
const FRESH_SEEDS: Range<u64> = 1_000_000..1_000_000_000_000;

/// Returns the seeds from a random one on, and prints the first.
pub(crate) fn fresh_seeds() -> Range<u64> {
    let random = RandomState::new().hash_one(SystemTime::now());
    let first = FRESH_SEEDS.start + random % (FRESH_SEEDS.end - FRESH_SEEDS.start);
    complain!("starting at seed {first}");
    first..OPEN_END
}

/// Parses the value of any option that takes a time. A number without a unit means seconds.
pub(crate) fn parse_time(text: &str) -> Result<Duration, &'static str> {
    let seconds = text.trim_end_matches('s').parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    let time = seconds.or_else(|| humantime::parse_duration(text).ok());
    time.ok_or("expected a number of seconds or a time with a unit, such as 7.25, 30s or 15m")
}

/// Creates the folder of `--save-failures`, so that a wrong path fails before the first seed.
pub(crate) fn create_folder(folder: &Path) -> Result<(), String> {
    fs::create_dir_all(folder).map_err(|why| format!("cannot create the folder {}: {why}", folder.display()))
}

/// Saves a failing plan as `STEM.json`. An error only warns, because it must not hide the verdict.
pub(crate) fn save_failure(folder: &Path, stem: &str, plan: &str) {
    let path = folder.join(format!("{stem}.json"));
    match fs::write(&path, plan) {
        Ok(()) => complain!("saved:   {}", path.display()),
        Err(why) => complain!("warning: cannot write {}: {why}", path.display()),
    }
}

/// Quotes a path for the shell, if necessary.
pub(crate) fn quoted(path: &Path) -> String {
    let quoter = shlex::Quoter::new().allow_nul(true);
    quoter.quote(&path.to_string_lossy()).expect("only NUL can fail").into_owned()
}

/// One of several disjoint parts of a range of seeds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shard {
    /// The shard's number, from 1 to `count`.
    number: NonZeroU64,
    pub(crate) count: NonZeroU64,
}

impl FromStr for Shard {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.split_once('/')
            .and_then(|(number, count)| Some(Self { number: number.parse().ok()?, count: count.parse().ok()? }))
            .filter(|shard| shard.number <= shard.count)
            .ok_or("expected a shard in the form I/N with I from 1 to N, for example 2/8")
    }
}

impl Shard {
    /// Returns the part of `seeds` that starts at the shard's first seed. Fails if the shard has no seed.
    pub(crate) fn range(self, seeds: &Range<u64>) -> Result<Range<u64>, String> {
        let Self { number, count } = self;
        let range = seeds.start.saturating_add(number.get() - 1)..seeds.end;
        if range.is_empty() {
            return Err(format!(
                "shard {number}/{count} of the seeds {seeds:?} is empty: use more seeds or fewer shards"
            ));
        }
        Ok(range)
    }
}

pub(crate) fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let number = |text: &str| {
        text.parse::<u64>().map_err(|_| format!("`{text}` is not a valid seed: expected a non-negative integer"))
    };
    let (from, to) = text.split_once("..").ok_or("expected a range of seeds in the form A..B, for example 0..2000")?;
    let from = number(from)?;
    let to = number(to)?;
    if from < to {
        Ok(from..to)
    } else {
        Err(format!("the range {from}..{to} is empty: the end is exclusive and must be greater than the start"))
    }
}

/// Like [`parse_seeds`], but also accepts `A..`.
pub(crate) fn parse_open_seeds(text: &str) -> Result<Range<u64>, String> {
    match text.split_once("..") {
        Some((from, "")) => parse_seeds(&format!("{from}..{OPEN_END}")),
        _ => parse_seeds(text),
    }
}

/// The exit status if a fault of a hand-written plan never struck. The plan needs a change, as invalid input does.
pub(crate) const UNTESTABLE: u8 = 2;

/// Explains the verdict `untestable`, or returns `None` if `faults` is empty. `replay` is the command for one run.
pub(crate) fn untested(faults: &[String], replay: &str) -> Option<String> {
    (!faults.is_empty()).then(|| {
        format!(
            "{} never struck, so the plan was not tested. `{replay} -v` gives the reason. Change the plan, or mark the \
             fault \"optional\": true",
            faults.join(", ")
        )
    })
}
