//! Records a run's events and totals, and ends the run with its report.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::rc::Rc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use lictor_figures::Meter;
use lictor_machine::time::elapsed;
use lictor_machine::{Host, Observer};

use crate::report::{Event, Failure, Report, Totals};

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
    /// The measurement, from the plan's time zero until the clients stop.
    meter: RefCell<Option<Meter>>,
    last_write_id: Cell<u64>,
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
            meter: RefCell::default(),
            last_write_id: Cell::default(),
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
        self.meter.replace(Some(Meter::default()));
        self.observe(lictor_figures::Event::Started);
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

    /// Returns an ID that no other write has. The IDs descend, because those of the workload `steady` ascend from 0.
    pub(super) fn next_write_id(&self) -> u64 {
        self.last_write_id.update(|id| id.wrapping_sub(1));
        self.last_write_id.get()
    }

    /// Passes an event to the meter, and checks the length of an outage that has ended.
    pub(super) fn observe(&self, event: lictor_figures::Event) {
        if let Some(meter) = &mut *self.meter.borrow_mut() {
            meter.observe(self.plan_time(), event);
        }
        self.check_outage(false);
    }

    /// Returns whether an agent is away, or the servers have no quorum.
    pub(super) fn is_cut_off(&self, agent: usize) -> bool {
        self.meter.borrow().as_ref().is_some_and(|meter| meter.is_away(agent) || !meter.has_quorum())
    }

    /// Completes the figures, and checks the length of an outage that has not ended.
    pub(super) fn stop_measuring(&self) {
        self.update_figures();
        self.check_outage(true);
        self.meter.take();
    }

    fn update_figures(&self) {
        // After a panic, any of the cells may be borrowed.
        if let (Ok(mut meter), Ok(mut totals)) = (self.meter.try_borrow_mut(), self.totals.try_borrow_mut())
            && let Some(meter) = &mut *meter
        {
            meter.advance(self.plan_time());
            totals.figures = meter.figures();
        }
    }

    fn check_outage(&self, is_run_over: bool) {
        let Some(bound) = self.max_outage else { return };
        let excessive = self.meter.borrow().as_ref().and_then(|meter| meter.excessive_outage(bound, is_run_over));
        if let Some(outage) = excessive {
            self.fail("plan/max-outage", outage.describe_excess(bound));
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
        self.update_figures();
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
