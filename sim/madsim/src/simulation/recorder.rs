//! Records a run's events and totals, and ends the run with its report.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::rc::Rc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use lictor_machine::time::elapsed;
use lictor_machine::{Host, Observer};
use lictor_sim::stats::span;

use crate::report::{Event, Failure, Outage, Report, Totals};

/// The number of events that a run keeps unless it is verbose.
const LAST_EVENTS: usize = 32;

thread_local! {
    /// The recorder of this thread, for the panic hook.
    static INSTALLED: OnceCell<Rc<Recorder>> = const { OnceCell::new() };
}

pub(super) struct Recorder {
    verbosity: u8,
    max_outage: Option<Duration>,
    reports: Sender<Report>,
    /// The time at which the cluster became ready, from which a plan's times count.
    origin: Cell<Option<Duration>>,
    /// The events, with their times since the start of the run.
    events: RefCell<VecDeque<Event>>,
    /// The last message that each agent has printed.
    last_lines: RefCell<BTreeMap<Host, String>>,
    totals: RefCell<Totals>,
    /// The start of the first write since the last successful one.
    waiting_since: Cell<Option<Duration>>,
    /// The number of writes in progress.
    open_writes: Cell<usize>,
}

impl Recorder {
    /// Creates the recorder of this thread's run, and makes any panic end that run.
    pub(super) fn install(verbosity: u8, max_outage: Option<Duration>, reports: Sender<Report>) -> Rc<Self> {
        let recorder = Rc::new(Self {
            verbosity,
            max_outage,
            reports,
            origin: Cell::default(),
            events: RefCell::default(),
            last_lines: RefCell::default(),
            totals: RefCell::default(),
            waiting_since: Cell::default(),
            open_writes: Cell::default(),
        });
        INSTALLED.with(|installed| drop(installed.set(Rc::clone(&recorder))));

        let standard = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if std::env::var_os("RUST_BACKTRACE").is_some() {
                standard(panic);
            }
            if let Some(recorder) = INSTALLED.with(|installed| installed.get().cloned()) {
                recorder.fail("agent/no-panic", panic.to_string().replace('\n', " "));
            }
        }));
        recorder
    }

    /// Makes the present the plan's time zero.
    pub(super) fn start_clock(&self) {
        self.origin.set(Some(elapsed()));
        self.note("", "the cluster is ready");
    }

    /// Returns the time in the plan.
    pub(super) fn plan_time(&self) -> Duration {
        self.origin.get().map_or(Duration::ZERO, |origin| elapsed() - origin)
    }

    /// Adds an event. `host` is the name of an agent, or empty.
    pub(super) fn note(&self, host: &str, text: impl Display) {
        let event = Event { seconds: elapsed().as_secs_f64(), host: host.to_owned(), text: text.to_string() };
        let mut events = self.events.borrow_mut();
        if self.verbosity == 0 && events.len() == LAST_EVENTS {
            events.pop_front();
        }
        events.push_back(event);
    }

    /// Adds an event that only `-vv` shows.
    pub(super) fn note_detail(&self, host: &str, text: impl Display) {
        if self.verbosity > 1 {
            self.note(host, text);
        }
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut Totals)) {
        change(&mut self.totals.borrow_mut());
    }

    pub(super) fn count(&self, name: impl Display) {
        self.update(|totals| *totals.counters.entry(name.to_string()).or_default() += 1);
    }

    pub(super) fn begin_write(&self) {
        self.open_writes.set(self.open_writes.get() + 1);
        self.waiting_since.set(self.waiting_since.get().or(Some(self.plan_time())));
    }

    /// Ends the outage if the write has succeeded, and checks its length.
    pub(super) fn end_write(&self, has_succeeded: bool) {
        self.open_writes.set(self.open_writes.get() - 1);
        let now = self.plan_time();
        let Some(start) = self.waiting_since.get().filter(|_| has_succeeded) else { return };
        self.waiting_since.set((self.open_writes.get() > 0).then_some(now));

        let length = now - start;
        self.update(|totals| {
            if totals.longest_outage.is_none_or(|longest| length > longest.length) {
                totals.longest_outage = Some(Outage { start, length });
            }
        });
        if let Some(bound) = self.max_outage.filter(|bound| length > *bound) {
            let from = start.as_secs_f64();
            let to = now.as_secs_f64();
            let length = span(length);
            let bound = span(bound);
            let text =
                format!("no write succeeded for {length}, from {from:.3} s to {to:.3} s, but `max_outage` is {bound}");
            self.fail("plan/max-outage", text);
        }
    }

    /// Ends the run, which has broken no rule.
    pub(super) fn pass(&self) -> ! {
        self.finish(Report::default())
    }

    /// Ends the run, which has broken `rule`.
    pub(super) fn fail(&self, rule: &str, message: String) -> ! {
        let time = elapsed() - self.origin.get().unwrap_or_default();
        let failure = Failure { seconds: time.as_secs_f64(), rule: rule.to_owned(), message };
        self.finish(Report { failure: Some(failure), ..Report::default() })
    }

    /// Ends the run without a verdict, because its input cannot be simulated.
    pub(super) fn refuse(&self, why: String) -> ! {
        self.finish(Report { refusal: Some(why), ..Report::default() })
    }

    /// Returns the last message that an agent has printed.
    pub(super) fn last_words(&self, host: Host) -> String {
        self.last_lines.borrow().get(&host).cloned().unwrap_or_else(|| "it printed nothing".to_owned())
    }

    fn finish(&self, mut report: Report) -> ! {
        // After a panic, any of the cells may be borrowed.
        let origin = self.origin.get().unwrap_or_default().as_secs_f64();
        let events = self.events.try_borrow().map_or_default(|events| events.clone());
        report.events = events.into_iter().map(|event| Event { seconds: event.seconds - origin, ..event }).collect();
        report.totals = self.totals.try_borrow().map_or_default(|totals| totals.clone());
        report.totals.simulated = elapsed();
        report.trace = format!("{:016x}", lictor_machine::trace());
        self.reports.send(report).expect("the main thread should wait for the report");

        // Unwinding would drop the simulated processes. The main thread ends the real one.
        loop {
            std::thread::sleep(Duration::MAX);
        }
    }
}

impl Observer for Recorder {
    fn print(&self, host: Host, line: &str) {
        // A log line starts with the date and the time, which the event's own time replaces.
        let text = line.split_once(" [").filter(|(time, _)| time.starts_with("    20"));
        let text = text.map_or_else(|| line.trim().to_owned(), |(_, rest)| format!("[{rest}"));
        if !text.is_empty() {
            self.note(&host.to_string(), &text);
            let mut last_lines = self.last_lines.borrow_mut();
            match last_lines.get_mut(&host) {
                // Some errors continue with a list.
                Some(message) if text.starts_with("* ") => *message = format!("{message} {text}"),
                _ => drop(last_lines.insert(host, text)),
            }
        }
    }

    fn unsimulated(&self, what: &str) -> ! {
        self.refuse(format!("an agent needs {what}, which lictor-madsim does not simulate"))
    }
}
