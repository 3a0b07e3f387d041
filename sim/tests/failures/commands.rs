//! Tests the `lictor-sim` commands by running them from a shell, as users do.

use std::fs;
use std::path::Path;
use std::process::Command;

use lictor_tests::sweep;
use serde_json::json;

use crate::{document, quick_seed, sized, sized_slow_clock, slow_writers};

/// Runs the simulator in `folder`. Returns its exit status and its combined stdout and stderr.
pub(crate) fn lictor_sim(folder: &Path, arguments: &str) -> (i32, String) {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("\"$0\" {arguments} 2>&1"), env!("CARGO_BIN_EXE_lictor-sim")]);
    let output = shell.current_dir(folder).output().expect("the binary runs");
    (output.status.code().expect("it exits"), String::from_utf8(output.stdout).expect("it prints text"))
}

/// Returns a temporary folder that contains the example plan at the same path as in the repository.
fn checkout() -> tempfile::TempDir {
    let folder = tempfile::tempdir().expect("there is room");
    let plans = folder.path().join("docs/plans");
    let original = fs::read_to_string(document("plans/slow-clock.json")).unwrap();
    fs::create_dir_all(&plans).unwrap();
    fs::write(plans.join("slow-clock.json"), sweep(json!(sized_slow_clock()).to_string(), original)).unwrap();
    folder
}

/// Returns a temporary folder with `quick.json`, a plan that passes in few events.
fn folder_with_quick_plan() -> tempfile::TempDir {
    let folder = tempfile::tempdir().expect("there is room");
    fs::write(folder.path().join("quick.json"), r#"{ "servers": 1, "duration": "1s", "recovery": "0s" }"#).unwrap();
    folder
}

/// Returns the words of a line, without numbers and time units. Those parts can vary with any change to the engine.
fn words(line: &str) -> String {
    let words = line.split_whitespace().map(|word| word.replace(|c: char| c.is_ascii_digit() || ".,".contains(c), ""));
    words.filter(|word| !["µs", "ms", "s"].contains(&word.as_str())).collect::<Vec<_>>().join(" ")
}

/// Runs the commands in the console blocks of a page, and checks that they print the lines that the page shows.
/// `adapt` changes the arguments. A command must exit with status 1 exactly if the page shows a failure.
fn follow(page: &str, folder: &Path, adapt: fn(&str) -> String) {
    let sessions = page.split("```console").skip(1).filter_map(|rest| rest.split("```").next());
    let steps: Vec<&str> = sessions.flat_map(|session| session.split("\n$ lictor-sim ").skip(1)).collect();
    assert!(steps.len() >= 4, "{steps:?}");
    for step in steps {
        let (arguments, shown) = step.split_once('\n').unwrap_or((step, ""));
        // With either limit, the result of shrinking does not depend on the machine's load.
        let timeout = if arguments.starts_with("shrink") { sweep(" --timeout 0", " --timeout 3600") } else { "" };
        let (status, printed) = lictor_sim(folder, &format!("{}{timeout}", adapt(arguments)));
        let fails = !arguments.starts_with("explain") && shown.contains("FAILED");
        assert_eq!(status, i32::from(fails), "{arguments}:\n{printed}");

        let mut lines = printed.lines().map(words);
        for line in shown.lines().filter(|line| *line != "…") {
            assert!(
                lines.any(|printed| printed == words(line)),
                "`{arguments}` does not print\n{line}\nbut\n{printed}"
            );
        }
    }
}

#[test]
#[ignore = "slow"]
fn documented_debugging_session_matches_the_real_output() {
    let folder = checkout();
    follow(&fs::read_to_string(document("internals/failures.md")).unwrap(), folder.path(), str::to_owned);
    assert!(fs::read_to_string(folder.path().join("slow-clock.svg")).unwrap().contains("runs at 30 %"));
}

#[test]
#[ignore = "slow"]
fn simulator_guide_matches_the_real_output() {
    let page = fs::read_to_string(document("guide/simulator.md")).unwrap();
    let folder = tempfile::tempdir().unwrap();
    // The text before each plan ends with the name of its file.
    let parts: Vec<&str> = page.split("`:\n\n```json\n").collect();
    for pair in parts.windows(2) {
        let name = pair[0].rsplit('`').next().unwrap();
        let plan = pair[1].split("```").next().unwrap();
        let short = json!({ "clients": slow_writers(1), "recovery": "0s" });
        fs::write(folder.path().join(name), sized(plan, short)).unwrap();
    }
    follow(&page, folder.path(), |arguments| match arguments {
        "swarm" => "swarm --for 0s --jobs 1".to_owned(),
        _ => arguments.replace("0..100", sweep("0..2 --jobs 1", "0..2")),
    });

    // `.ci/run` executes the example.
    let example = fs::read_to_string(document("../sim/examples/guests.rs")).unwrap();
    assert!(page.contains(example.split_once("\n\n").unwrap().1), "the guide does not show the current guests.rs");
}

#[test]
#[ignore = "slow"]
fn log_respects_its_level_and_filters() {
    let folder = checkout();
    let run = |options: &str| {
        let (_, printed) = lictor_sim(folder.path(), &format!("run --plan docs/plans/slow-clock.json {options}"));
        let trace = printed.lines().find(|line| line.starts_with("trace")).expect("a summary").to_owned();
        (
            printed.lines().filter(|line| line.starts_with(char::is_numeric)).map(str::to_owned).collect::<Vec<_>>(),
            trace,
        )
    };
    let has = |log: &[String], tags: [&str; 4]| {
        tags.map(|tag| log.iter().any(|line| line.split_whitespace().nth(1) == Some(tag)))
    };
    let (quiet, trace) = run("");
    assert!(quiet.is_empty());
    for (options, expected) in
        [("-v", [true, true, false, false]), ("-vv", [true, true, true, false]), ("-vvv", [true; 4])]
    {
        let (log, again) = run(options);
        assert_eq!((has(&log, ["leader", "fault", "message", "disk"]), &again), (expected, &trace), "{options}");
        assert!(log.iter().all(|line| line.len() < 1_000), "{options}");
    }
    let (log, again) = run("-vv --host n2 --from 0.5 --to 0.7 --picture run.svg");
    let fits = |line: &String| line.contains("n2") && (line.starts_with("0.5") || line.starts_with("0.6"));
    assert!(!log.is_empty() && log.iter().all(fits), "{log:?}");
    assert_eq!(again, trace, "a picture changes nothing");
}

#[test]
#[ignore = "slow"]
fn invalid_arguments_are_reported() {
    let folder = checkout();
    for (arguments, expected) in [
        ("run --seed 1 --host n99", "there is no host n99"),
        ("run --seed 1 --host 3", "`3` is not a valid host name"),
        ("run --seed 1 --from 3 --to 2", "must not be later than --to"),
        ("run --seed 1 --from soon", "`soon` is not a valid time"),
        ("swarm --seeds 0..9 --shard 0/2", "with I from 1 to N"),
        ("swarm --seeds 0..9 --shard 3/2", "with I from 1 to N"),
        ("swarm --seeds 0..2 --shard 3/3", "shard 3/3 of the seeds 0..2 is empty"),
        ("swarm --for soon", "expected a number of seconds or a time with a unit"),
        ("swarm --fresh --seeds 0..9", "cannot be used with"),
        ("swarm --fresh --shard 1/2", "cannot be used with"),
        ("swarm --plan none.json --scenario kv", "cannot be used with"),
        ("swarm --plan none.json --acl", "cannot be used with"),
        ("swarm --plan none.json --services 2", "cannot be used with"),
        ("swarm --plan none.json --all-exercised", "cannot be used with"),
        ("swarm --plan none.json", "cannot read none.json"),
        ("swarm --plan docs/plans/slow-clock.json -o ./docs/plans/slow-clock.json", "would overwrite the plan"),
        ("shrink --plan none.json", "cannot read none.json"),
        ("explain --plan docs/plans/slow-clock.json -o no/such.html", "cannot write no/such.html"),
    ] {
        let (status, printed) = lictor_sim(folder.path(), arguments);
        assert!(status == 2 && printed.contains(expected), "{arguments}: {status}, {printed}");
    }
}

#[test]
#[ignore = "slow"]
fn swarm_prints_its_verdict_first_and_its_counters_on_request() {
    let folder = checkout();
    let seeds = format!("{}..{}", quick_seed(), quick_seed() + 1);
    let swarm = format!("swarm --scenario kv --seeds {seeds}");
    let (status, printed) = lictor_sim(folder.path(), &swarm);
    let seeds = regex::escape(&seeds);
    let expected =
        format!(r"^passed\nkv: 1 seed \({seeds}\), .+ of simulated time, \d+ faults?, [\d,]+ API operations\n$");
    assert!(status == 0 && regex::Regex::new(&expected).unwrap().is_match(&printed), "{printed}");
    for option in ["--all-exercised", "--until-exercised"] {
        let (status, printed) = lictor_sim(folder.path(), &format!("{swarm} {option} -v"));
        assert!(status == 1 && printed.starts_with("not exercised: ") && printed.contains("\nraft "), "{printed}");
    }
}

#[test]
#[ignore = "slow"]
fn shard_runs_every_nth_seed() {
    let folder = folder_with_quick_plan();
    let events = |options: &str| -> u64 {
        let (_, printed) = lictor_sim(folder.path(), &format!("swarm --plan quick.json -v {options}"));
        let count = printed.lines().find_map(|line| line.strip_suffix(" events")?.rsplit(' ').next()?.parse().ok());
        count.expect(&printed)
    };
    assert_eq!(events("--seeds 6..10 --shard 2/2"), events("--seeds 7..8") + events("--seeds 9..10"));
}

#[test]
fn swarm_ends_at_its_time_limit_or_its_last_seed() {
    let folder = folder_with_quick_plan();
    for (options, expected) in [
        ("--for 0s", "1 seed (0..1)"),
        ("--for 1ns --seeds 5.. --shard 3/4", "1 seed (7..8 in steps of 4)"),
        ("--for 1h --seeds 7..9", "2 seeds (7..9)"),
    ] {
        let (status, printed) = lictor_sim(folder.path(), &format!("swarm --plan quick.json --jobs 1 {options}"));
        assert!(status == 0 && printed.contains(expected), "{options}: {printed}");
    }
}

#[test]
#[ignore = "slow"]
fn clock_within_the_drift_limit_passes_and_is_not_shrunk() {
    let folder = checkout();
    let plan = fs::read_to_string(folder.path().join("docs/plans/slow-clock.json")).unwrap();
    fs::write(folder.path().join("sound.json"), plan.replace("-700000", "-50000")).unwrap();
    let (status, printed) = lictor_sim(folder.path(), "shrink --plan sound.json");
    assert!(status == 1 && printed.contains("there is nothing to shrink"), "{printed}");
    assert!(!folder.path().join("sound.min.json").exists());
}

#[test]
#[ignore = "slow"]
fn shards_save_each_failing_seed_exactly_once() {
    let folder = tempfile::tempdir().expect("there is room");
    let plan = json!({ "servers": 1, "clients": slow_writers(1), "duration": "3s", "recovery": "0s", "max_outage": "1s",
        "faults": [{ "at": "1s", "crash": "n1", "for": "2s" }] });
    fs::write(folder.path().join("down.json"), plan.to_string()).unwrap();

    let mut saved = Vec::new();
    for shard in 1..=3 {
        let options = format!("--seeds 10..18 --shard {shard}/3 --no-shrink --save-failures shard-{shard}");
        let (status, printed) = lictor_sim(folder.path(), &format!("swarm --plan down.json {options}"));
        assert!(
            status == 1 && printed.contains(concat!("build:   lictor-sim ", env!("CARGO_PKG_VERSION"))),
            "{printed}"
        );
        let files = fs::read_dir(folder.path().join(format!("shard-{shard}"))).unwrap();
        saved.extend(files.map(|file| file.unwrap().file_name().into_string().unwrap()));
    }
    saved.sort();
    assert_eq!(saved, (10..18).map(|seed| format!("down-{seed}.json")).collect::<Vec<_>>());

    let (status, printed) = lictor_sim(folder.path(), "run --plan shard-2/down-11.json --to 1m");
    assert!(status == 1 && printed.contains("seed 11,"), "{printed}");
}
