//! A property test of the runner, with random sequences of events for one job.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

/// An event in the life of a running job.
#[derive(Clone, Debug)]
enum Step {
    Writes(u16),
    Accepted,
    Failed,
    Passes(u16),
    Exits(Option<i32>),
    SessionEnds,
    Leaves,
    Watched(bool),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => any::<u16>().prop_map(Step::Writes),
        6 => Just(Step::Accepted),
        1 => Just(Step::Failed),
        3 => any::<u16>().prop_map(Step::Passes),
        1 => any::<Option<i32>>().prop_map(Step::Exits),
        1 => Just(Step::SessionEnds),
        1 => Just(Step::Leaves),
        2 => any::<bool>().prop_map(Step::Watched),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(lictor_test_require::sweep(32, 256)))]

    /// For any sequence of events, the stored output is a prefix of the command's output, in order and without gaps.
    /// The exit code is written last, and only after all output. The command's credit never exceeds the limit, and the
    /// job eventually ends.
    #[test]
    fn stored_output_is_consistent_for_any_event_sequence(steps in proptest::collection::vec(step(), 0..60)) {
        let mut harness = Harness::running(enabled(), SECOND);
        let (mut written, mut credit) = (Vec::new(), CREDIT);
        let (mut ended, mut code, mut refused, mut failed) = (false, None, false, false);
        let finish = [
            Step::Passes(9000), Step::Exits(Some(0)), Step::Accepted, Step::Passes(5000),
        ];
        for step in steps.iter().cloned().chain(finish.iter().cycle().take(200).cloned()) {
            match step {
                Step::Writes(count) if !ended => {
                    let count = usize::from(count).min(credit);
                    let bytes: Vec<u8> = (written.len()..written.len() + count).map(|n| (n % 251) as u8).collect();
                    credit -= count;
                    written.extend_from_slice(&bytes);
                    if count > 0 {
                        harness.write(&bytes);
                    }
                }
                Step::Accepted if refused && harness.request(RequestKind::Work).is_some() => {
                    harness.answer(RequestKind::Work, Ok(Response::Done(false)));
                }
                Step::Accepted if harness.request(RequestKind::Work).is_some() => drop(harness.accept()),
                Step::Failed if harness.request(RequestKind::Work).is_some() => {
                    failed = true;
                    harness.answer(RequestKind::Work, Err(Error::LeadershipLost));
                }
                Step::Passes(millis) => harness.pass(Duration::from_millis(u64::from(millis) % 10_000)),
                Step::Exits(with) if !ended => {
                    ended = true;
                    code = Some(with.unwrap_or(-1));
                    harness.exit(with);
                }
                Step::SessionEnds => refused = true,
                Step::Leaves => {
                    harness.runner.stop(harness.now);
                    harness.drain();
                }
                Step::Watched(there) if harness.request(RequestKind::Watch).is_some() => {
                    refused |= !there;
                    let held = there.then(|| (Bytes::new(), Some(session())));
                    harness.answer(RequestKind::Watch, Ok(entries(held)));
                }
                _ => {}
            }
            for action in harness.take_actions() {
                if let Action::Read { bytes, .. } = action {
                    credit += bytes;
                    prop_assert!(credit <= CREDIT);
                }
            }
        }
        prop_assert!(harness.runner.is_empty() && harness.requests.is_empty(), "the job did not end: {:?}", harness.runner);
        let mut stored = BTreeMap::new();
        let mut exit = None;
        for (key, value) in &harness.kv[1..] {
            prop_assert!(exit.is_none(), "{} was written after the exit code", key);
            match key.strip_prefix("n1/out/") {
                Some(number) => drop(stored.insert(usize::from_str_radix(number, 16).unwrap(), value.clone())),
                None => exit = Some(value.clone()),
            }
        }
        prop_assert!(stored.keys().copied().eq(0..stored.len()), "the chunk numbers have gaps");
        let stored: Vec<u8> = stored.values().flatten().copied().collect();
        prop_assert!(written.starts_with(&stored));
        match exit {
            Some(exit) => {
                prop_assert_eq!(Some(layout::decode_exit(&exit).unwrap()), code);
                prop_assert_eq!(stored.len(), written.len(), "the job ended before all output was stored");
            }
            None => {
                let lost = harness.events.iter().any(|event| matches!(event, JobEvent::Lost { .. }));
                prop_assert!(lost && (refused || failed), "only a job lost to a refusal or failure may lack an exit code");
            }
        }
    }
}
