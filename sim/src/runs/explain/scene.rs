//! Lays out the timeline as a *scene*: a list of events, each with its shapes on the hosts' lanes.
//!
//! The scene contains everything that is independent of the visible time range. The SVG and the HTML page only need to
//! map the scene to that range. Times are in microseconds, and vertical positions are in pixels below a lane's line.
//!
//! Leases are drawn on the global clock, so a slow clock makes a longer band. A single voter needs no lease and has no
//! band. A lock whose key contains its holder's session ID, as a semaphore's contender key does, has no competitors.
//! Such a lock gets a lane only if the story mentions it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use lictor_core::time::Instant;
use serde::Serialize;

use super::quorum;
use super::story::{Story, WIDTH};
use crate::world::event_log::text::{seconds, shorten, span};
use crate::world::event_log::{Ending, Event, Kind, Recording, Role, datacenter_name};

/// Maximum number of host lanes. Any further client agents appear only in the event list.
const MAX_LANES: usize = 24;

/// Maximum number of lock lanes. Any further locks appear only in the event list.
const MAX_LOCKS: usize = 8;

/// Maximum number of periods with and without a quorum. The periods nearest to the initial view are kept.
const MAX_PERIODS: usize = 200;

/// The duration from which a call is drawn as a mark at its answer, in microseconds. The bar of a longer call would
/// show its outcome at a time when the client was still waiting.
const LONG_CALL: u64 = 50_000;

/// The top offset and height of the bars of reads, of writes, and of the waits of long writes.
const READ_ROW: (i32, i32) = (12, 6);
const WRITE_ROW: (i32, i32) = (20, 6);
const WAIT_ROW: (i32, i32) = (27, 2);

/// Maximum number of characters per line in the state column.
const STATE_WIDTH: usize = 34;

/// Height of a row of faults or leases.
const FAULT_ROW: i32 = 15;

/// Number of colours for terms.
const TERM_COLOURS: u64 = 5;

/// Minimum width of the initial view, in microseconds.
const MIN_VIEW_WIDTH: u64 = 4_000;

/// How far before a violation the page looks for the last fault and the last election, in microseconds. The initial
/// view is widened to show those events. The page looks further back if the evidence for the violation is old, or if
/// there is no evidence.
const LOOKBACK: u64 = 3_000_000;

/// How long before the first fault the initial view of a passing run starts, in microseconds.
const BEFORE_FAULTS: u64 = 500_000;

/// How much of the recovery from the last fault that view includes, in microseconds.
const AFTER_FAULTS: u64 = 2_000_000;

/// A category of events that the page shows or hides together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Group {
    Cluster,
    Clients,
    Elections,
    Messages,
    Details,
}

/// The title and byte budget of each event category in the HTML page. The budgets total 2.8 MB. A category that exceeds
/// its budget keeps the events closest in time to the violation. If the run passed, the category keeps the events from
/// the start of the initial view.
const BUDGETS: [(Group, &str, usize); 5] = [
    (Group::Cluster, "Roles, leases, locks and faults", 500_000),
    (Group::Clients, "Calls", 900_000),
    (Group::Elections, "Election messages", 150_000),
    (Group::Messages, "Other messages", 900_000),
    (Group::Details, "Logs and disks", 350_000),
];

/// The CSS class and legend text of each kind of shape.
pub(super) const LEGEND: [(&str, &str); 14] = [
    ("outage", "no quorum"),
    ("leader t2", "leader, by term"),
    ("follower t2", "follower"),
    ("candidate t2", "candidate"),
    ("down", "down"),
    ("lease", "lease"),
    ("lock", "lock held"),
    ("fault", "fault"),
    ("fault lasting", "drift"),
    ("read", "read"),
    ("done", "successful write"),
    ("refused", "refused"),
    ("unknown", "outcome unknown"),
    ("waiting", "write waits"),
];

/// Explanatory text shown below the legend.
pub(super) const HINT: &str = "Leases and faults are drawn above a host's line, and calls to the host below it. Lines between \
                               hosts are messages (blue for elections) and end in a dot if delivered or a cross if \
                               lost. 46@2 means log entry 46 from term 2. #7 means the value written by operation 7.";

#[derive(Debug, Serialize)]
pub(super) struct Scene {
    pub(super) headline: String,
    pub(super) details: Vec<String>,
    pub(super) cause: Option<String>,
    /// Summary of the plan.
    pub(super) plan: String,
    /// Notes about content that was omitted.
    notes: Vec<String>,
    /// Time of the violation.
    pub(super) moment: Option<u64>,
    /// Start and end time of the initial view.
    pub(super) view: (u64, u64),
    /// End of the run.
    end: u64,
    /// Title of the host state column.
    pub(super) states: String,
    /// The maximum number of message arrows that a view draws for one event group. More arrows would obscure everything
    /// else.
    pub(super) most_arrows: usize,
    legend: [(&'static str, &'static str); 14],
    hint: &'static str,
    pub(super) lanes: Vec<Lane>,
    pub(super) items: Vec<Item>,
}

/// A horizontal lane for a host, a lock, or cluster-wide faults.
#[derive(Debug, Serialize)]
pub(super) struct Lane {
    pub(super) name: String,
    /// Whether this is a lock's lane. The page shows or hides all locks together.
    is_lock: bool,
    /// The space above the lane's horizontal line, in pixels.
    pub(super) above: i32,
    /// The space below the lane's horizontal line, in pixels.
    pub(super) below: i32,
    pub(super) state: [String; 2],
}

/// An event in the scene.
#[derive(Debug, Serialize)]
pub(super) struct Item {
    pub(super) at: u64,
    pub(super) group: Group,
    pub(super) tag: &'static str,
    pub(super) text: String,
    /// The lanes involved. The event occurs on the first lane.
    pub(super) lanes: Vec<usize>,
    /// The event's number in the failure summary, starting at 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) number: Option<usize>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_violation: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) shapes: Vec<Shape>,
}

/// A bar, or an arrow to another lane.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Shape {
    pub(super) class: String,
    pub(super) lane: usize,
    pub(super) from: u64,
    pub(super) to: u64,
    /// The top offset and height, if the shape is a bar.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) bar: Option<(i32, i32)>,
    /// The destination lane, if the shape is an arrow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) target: Option<usize>,
    /// The label's text, and the point on the time axis up to which the text may extend.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) label: Option<(String, u64)>,
}

impl Scene {
    pub(super) fn new(plan: &str, recording: &Recording, story: &Story) -> Self {
        let events = &recording.events;
        let moment = story.moment.map(micros);
        let end = events.last().map_or(0, |event| micros(event.at)).max(moment.unwrap_or(0)).max(1);
        let view = moment.map_or_else(|| view_of_faults(events, end), |moment| first_view(events, story, moment));
        let mut layout = Layout::new(recording, story, end, view);
        let (mut items, mut notes) = (BTreeMap::new(), Vec::new());
        for (number, place) in (1..).zip(&story.events) {
            let is_violation = story.violation == Some(*place);
            items.insert(*place, Item { number: Some(number), is_violation, ..layout.item(*place) });
        }
        for (group, title, budget) in BUDGETS {
            let mut places: Vec<usize> =
                (0..events.len()).filter(|place| layout.group(*place) == Some(group)).collect();
            places.sort_by_key(|place| {
                let at = micros(events[*place].at);
                moment.map_or((at < view.0, at.abs_diff(view.0)), |moment| (false, at.abs_diff(moment)))
            });
            let mut bytes = 0;
            let fitting = places.iter().map(|place| (*place, layout.item(*place))).take_while(|(_, item)| {
                bytes += item.bytes();
                bytes <= budget
            });
            let fitting: BTreeMap<usize, Item> = fitting.collect();
            if let (true, Some(first), Some(last)) =
                (fitting.len() < places.len(), fitting.keys().next(), fitting.keys().last())
            {
                let (from, to) = (seconds(events[*first].at), seconds(events[*last].at));
                notes.push(format!("{title} are included from {from} s to {to} s only, to limit the page size."));
            }
            for (place, item) in fitting {
                items.entry(place).or_insert(item);
            }
        }
        let unseen = recording.hosts.len() - layout.lane_of.len();
        notes.extend((unseen > 0).then(|| format!("{unseen} hosts are not shown.")));
        let unseen = layout.hidden_locks;
        notes.extend(
            (unseen > 0).then(|| {
                format!("{unseen} locks are not drawn in the timeline and appear only in the list of events.")
            }),
        );
        let mut items: Vec<Item> = items.into_values().collect();
        for period in layout.quorum_items() {
            items.insert(items.partition_point(|item| item.at <= period.at), period);
        }
        let states = match story.moment {
            Some(_) if story.ends_at_moment => "at the violation",
            _ => "at the end of the run",
        };
        Self {
            headline: shorten(&story.headline, 1_000).into_owned(),
            details: story.details.iter().take(20).map(|line| shorten(line, 1_000).into()).collect(),
            cause: story.cause.clone(),
            plan: plan.to_owned(),
            notes,
            moment,
            view,
            end,
            states: states.to_owned(),
            most_arrows: 120,
            legend: LEGEND,
            hint: HINT,
            lanes: std::mem::take(&mut layout.lanes),
            items,
        }
    }
}

impl Item {
    /// Returns the number of bytes that this item's JSON adds to the HTML page.
    fn bytes(&self) -> usize {
        let json = serde_json::to_string(self).expect("an item should serialize to JSON");
        json.len() + json.matches('<').count() * 5 + 1
    }
}

/// Returns the initial view of a run that passed. The view covers all faults, or the whole run if there are none.
fn view_of_faults(events: &[Event], end: u64) -> (u64, u64) {
    let spans = events.iter().filter_map(|event| match event.kind {
        Kind::Fault { until } if until == Instant::NEVER => Some((event.at, event.at)),
        Kind::Fault { until } => Some((event.at, until)),
        _ => None,
    });
    let Some((from, to)) = spans.reduce(|all, span| (all.0.min(span.0), all.1.max(span.1))) else { return (0, end) };
    // A crash is recorded as an instant, but its effect lasts until the host restarts.
    let stops = events.iter().enumerate().filter(|(_, event)| event.kind == Kind::Down && event.at <= to);
    let restarts = stops.filter_map(|(place, down)| {
        let is_same_host =
            |event: &Event| event.datacenter == down.datacenter && event.hosts.first() == down.hosts.first();
        events[place..].iter().find(|event| event.kind == Kind::Up && is_same_host(event))
    });
    let to = restarts.map(|event| event.at).fold(to, Ord::max);
    (micros(from).saturating_sub(BEFORE_FAULTS), (micros(to) + AFTER_FAULTS).min(end))
}

/// Returns the initial view of a run that failed. The view covers the violation and the events cited as
/// evidence. It also includes the last fault and the last election if they happened shortly before.
fn first_view(events: &[Event], story: &Story, moment: u64) -> (u64, u64) {
    let age = |place: &usize| moment.saturating_sub(micros(events[*place].since()));
    let last = |is_wanted: fn(Kind) -> bool| {
        story.events.iter().filter(|place| is_wanted(events[**place].kind)).map(age).min()
    };
    let fault = last(|kind| matches!(kind, Kind::Fault { .. }));
    let election = last(|kind| matches!(kind, Kind::Role { role: Role::Leader, .. }));
    let evidence = story.evidence.iter().map(age).max();
    let reach = evidence.map_or(u64::MAX, |age| LOOKBACK.max(age * 2));
    let width = [fault, election].into_iter().flatten().filter(|age| *age <= reach).chain(evidence).max();
    let width = width.unwrap_or(moment).max(MIN_VIEW_WIDTH);
    // If the summary includes a lease, its remaining time is central to the violation, so extend the view.
    let rest = |place: &usize| match events[*place].kind {
        Kind::Lease { until } => micros(until).saturating_sub(moment),
        _ => 0,
    };
    let rest = story.events.iter().map(rest).max().unwrap_or(0).min(width * 2);
    (moment.saturating_sub(width + width / 8), moment + rest + width / 16)
}

/// Returns whether a lock is private to one session, and is therefore never contended. A lock is private if its key
/// contains the holder's session ID, as a semaphore contender's key does.
fn is_private(event: &Event) -> bool {
    let session = event.text.rsplit_once("session ").and_then(|(_, rest)| rest.split(' ').next());
    event.lock().zip(session).is_some_and(|((key, _), session)| key.contains(session))
}

/// Returns whether the request of a call or an answer is a read. The description has the request after the caller.
fn is_get(event: &Event) -> bool {
    event.text.split_once(": ").is_some_and(|(_, request)| request.starts_with("GET "))
}

/// Extracts the client's name from the description of a lock's holder. Returns the session instead if the client is
/// unknown.
fn short_holder(holder: &str) -> &str {
    let holder = holder.rsplit_once(" from index ").map_or(holder, |(holder, _)| holder);
    holder.rsplit_once(" with session ").map_or(holder, |(client, _)| client)
}

fn micros(at: Instant) -> u64 {
    at.as_nanos() / 1_000
}

/// The layout state needed to compute an event's shapes.
struct Layout<'a> {
    events: &'a [Event],
    story: &'a Story,
    end: u64,
    /// The start and end of the initial view.
    view: (u64, u64),
    lanes: Vec<Lane>,
    /// The datacenters. Each has one of the first lanes, which shows its quorum.
    datacenters: Vec<Option<usize>>,
    /// Host lanes, by datacenter and host number.
    lane_of: BTreeMap<(Option<usize>, usize), usize>,
    /// Lock lanes, by datacenter and quoted key.
    lane_of_lock: BTreeMap<(Option<usize>, &'a str), usize>,
    /// Number of locks without a lane.
    hidden_locks: usize,
    /// The timeline bars that span from one event to a later one. Each key is the index of the event at which the bars
    /// start.
    bars: BTreeMap<usize, Vec<Shape>>,
    /// The calls that never get an answer, as indexes into the event log.
    unanswered: BTreeSet<usize>,
}

impl<'a> Layout<'a> {
    fn new(recording: &'a Recording, story: &'a Story, end: u64, view: (u64, u64)) -> Self {
        let events = &recording.events[..];
        let in_story: BTreeSet<_> = story
            .events
            .iter()
            .map(|place| &events[*place])
            .filter_map(|event| Some((event.datacenter, *event.hosts.first()?)))
            .collect();
        let mut hosts: Vec<_> = recording.hosts.iter().collect();
        hosts.sort_by_key(|host| {
            (!host.is_server, !story.suspects.contains(&host.host), !in_story.contains(&(host.datacenter, host.host)))
        });
        hosts.truncate(MAX_LANES);
        hosts.sort_by_key(|host| (host.datacenter, host.host));
        let lane = |name: String, below, state| Lane { name, is_lock: false, above: 16, below, state };
        let datacenters: BTreeSet<_> = hosts.iter().map(|host| host.datacenter).collect();
        let quorum_lanes = datacenters.iter().map(|datacenter| {
            lane(datacenter.map_or_else(|| "quorum".to_owned(), datacenter_name), 12, Default::default())
        });
        let mut layout = Self {
            events,
            story,
            end,
            view,
            lanes: quorum_lanes
                .chain(hosts.iter().map(|host| lane(host.name().to_string(), 30, host.describe())))
                .collect(),
            lane_of: hosts.iter().map(|host| (host.datacenter, host.host)).zip(datacenters.len()..).collect(),
            datacenters: datacenters.into_iter().collect(),
            lane_of_lock: BTreeMap::new(),
            hidden_locks: 0,
            bars: BTreeMap::new(),
            unanswered: BTreeSet::new(),
        };
        layout.lay_out_locks();
        if events.iter().any(|event| matches!(event.kind, Kind::Fault { .. }) && event.hosts.is_empty()) {
            layout.lanes.push(lane("all".to_owned(), 0, Default::default()));
        }
        layout.lay_out_roles();
        layout.lay_out_leases();
        layout.lay_out_faults();
        let mut open = BTreeMap::new();
        for (place, event) in events.iter().enumerate() {
            match event.kind {
                Kind::Call { id } => drop(open.insert((event.datacenter, id), place)),
                Kind::Answer { id, .. } => drop(open.remove(&(event.datacenter, id))),
                _ => {}
            }
        }
        layout.unanswered = open.into_values().collect();
        layout
    }

    fn lanes_of(&self, event: &'a Event) -> Vec<usize> {
        if let Some((key, _)) = event.lock() {
            return self.lane_of_lock.get(&(event.datacenter, key)).copied().into_iter().collect();
        }
        if event.hosts.is_empty() && matches!(event.kind, Kind::Fault { .. }) {
            return vec![self.lanes.len() - 1];
        }
        event.hosts.iter().filter_map(|host| self.lane_of.get(&(event.datacenter, *host)).copied()).collect()
    }

    /// Returns the lane on which an event occurs.
    fn lane(&self, event: &Event) -> Option<usize> {
        self.lane_of.get(&(event.datacenter, *event.hosts.first()?)).copied()
    }

    /// Returns an item for each period in which a datacenter has a quorum, or has none.
    fn quorum_items(&self) -> Vec<Item> {
        let end = self.events.last().map_or(Instant::ZERO, |event| event.at);
        let mut periods = Vec::new();
        for (lane, datacenter) in self.datacenters.iter().enumerate() {
            periods.extend(quorum::periods(self.events, *datacenter, end).into_iter().map(|period| (lane, period)));
        }
        periods.sort_by_key(|(_, period)| {
            micros(period.from).saturating_sub(self.view.1) + self.view.0.saturating_sub(micros(period.to))
        });

        let items = periods.into_iter().take(MAX_PERIODS).map(|(lane, period)| {
            let (tag, label) = if period.has_quorum {
                ("quorum", "a leader is active".to_owned())
            } else {
                ("outage", format!("no quorum for {}", span(period.to.since(period.from))))
            };
            let place = self.datacenters[lane].map(|number| format!("[{}] ", datacenter_name(number)));
            let text = format!("{}{label}", place.unwrap_or_default());
            let from = micros(period.from);
            let to = micros(period.to);
            let bar = Some((-9, 18));
            let shapes =
                vec![Shape { class: tag.to_owned(), lane, from, to, bar, label: Some((label, to)), target: None }];
            Item {
                at: from,
                group: Group::Cluster,
                tag,
                text,
                lanes: vec![lane],
                number: None,
                is_violation: false,
                shapes,
            }
        });
        items.collect()
    }

    /// Creates the bars that show each host's raft role or downtime. Each bar extends to the host's next state change.
    fn lay_out_roles(&mut self) {
        // Extend the final states beyond the end of the run, so that a leader elected at the last moment also gets a
        // bar.
        let mut next = vec![self.end * 2; self.lanes.len()];
        for (place, event) in self.events.iter().enumerate().rev() {
            let (class, bar) = match event.kind {
                Kind::Role { role, term } => {
                    let (role, bar) = match role {
                        Role::Leader => ("leader", (-9, 18)),
                        Role::Candidate => ("candidate", (-7, 14)),
                        Role::Follower => ("follower", (-7, 14)),
                    };
                    (format!("{role} t{}", term.0 % TERM_COLOURS), Some(bar))
                }
                Kind::Down => ("down".to_owned(), Some((-7, 14))),
                Kind::Up => (String::new(), None),
                _ => continue,
            };
            let Some(lane) = self.lane(event) else { continue };
            let from = micros(event.at);
            let to = std::mem::replace(&mut next[lane], from);
            if bar.is_some() {
                // Keep the label short, because the lane identifies the host and the event list has the details.
                let text =
                    event.text.split_once(' ').map_or("", |(_, deed)| deed).split(',').next().unwrap_or_default();
                let label = Some((text.to_owned(), to));
                self.bars.insert(place, vec![Shape { class, lane, from, to, bar, label, target: None }]);
            }
        }
    }

    /// Creates a bar for each lease, in the first row above its host's line.
    fn lay_out_leases(&mut self) {
        let mut lanes = BTreeSet::new();
        for (place, event) in self.events.iter().enumerate() {
            let (Kind::Lease { until }, Some(lane)) = (event.kind, self.lane(event)) else { continue };
            if lanes.insert(lane) {
                self.lanes[lane].above += FAULT_ROW;
            }
            let (from, to, bar) = (micros(event.at), micros(until), Some((-24, FAULT_ROW - 2)));
            let label = Some((format!("lease until {} s", seconds(until)), to));
            self.bars
                .insert(place, vec![Shape { class: "lease".to_owned(), lane, from, to, bar, label, target: None }]);
        }
    }

    /// Adds a lane for each lock, with a bar for each holder. If there are too many locks, the locks in the failure
    /// summary get lanes first. The remaining lanes go to the locks that change holders most often in the initial view.
    /// A lock that nobody holds in that view gets a lane only if the same is true of all locks.
    fn lay_out_locks(&mut self) {
        let events = self.events;
        let mut holds: BTreeMap<_, Vec<(usize, &str, Instant)>> = BTreeMap::new();
        for (place, event) in events.iter().enumerate() {
            if let (Kind::Lock { until }, Some((key, holder))) = (event.kind, event.lock()) {
                holds.entry((event.datacenter, key)).or_default().push((place, short_holder(holder), until));
            }
        }
        let mut locks: Vec<_> = holds.into_iter().collect();
        let count = locks.len();
        let is_in_story =
            |holds: &[(usize, &str, Instant)]| holds.iter().any(|(place, ..)| self.story.events.contains(place));
        locks.retain(|(_, holds)| is_in_story(holds) || !is_private(&events[holds[0].0]));
        let (view_from, view_to) = self.view;
        let in_view = |holds: &[(usize, &str, Instant)]| {
            holds
                .iter()
                .filter(|(place, _, until)| micros(events[*place].at) <= view_to && micros(*until) >= view_from)
                .count()
        };
        if locks.iter().any(|(_, holds)| in_view(holds) > 0) {
            locks.retain(|(_, holds)| is_in_story(holds) || in_view(holds) > 0);
        }
        locks.sort_by_key(|(_, holds)| Reverse((is_in_story(holds), in_view(holds), holds.len())));
        locks.truncate(MAX_LOCKS);
        self.hidden_locks = count - locks.len();
        locks.sort_by_key(|(lock, _)| *lock);
        for ((datacenter, key), holds) in locks {
            let lane = self.lanes.len();
            let holder = holds.last().filter(|(.., until)| *until == Instant::NEVER);
            let holder = holder.map_or_else(|| "free".to_owned(), |(_, holder, _)| format!("held by {holder}"));
            let title =
                datacenter.map_or_else(|| key.to_owned(), |number| format!("{}: {key}", datacenter_name(number)));
            let state = [title, holder].map(|line| shorten(&line, STATE_WIDTH).into_owned());
            self.lanes.push(Lane { name: "lock".to_owned(), is_lock: true, above: 13, below: 19, state });
            self.lane_of_lock.insert((datacenter, key), lane);
            for (place, holder, until) in holds {
                let (from, to) = (micros(events[place].at), micros(until).min(self.end * 2));
                let (class, bar) = ("lock".to_owned(), Some((-8, 16)));
                let label = Some((shorten(holder, WIDTH).into_owned(), to));
                self.bars.insert(place, vec![Shape { class, lane, from, to, bar, label, target: None }]);
            }
        }
    }

    /// Draws each fault as a band on every lane that the fault affects. The band goes in the lowest free row above the
    /// lane's line.
    fn lay_out_faults(&mut self) {
        /// The gap to leave after a fault's bar in the diagram, so that its label fits. Measured on the time axis, in
        /// microseconds.
        const GAP: u64 = 1_000_000;
        const MOST_ROWS: usize = 4;

        // The last band in each row of each lane, as an event index and an index into that event's shapes.
        let mut rows: Vec<Vec<(usize, usize)>> = vec![Vec::new(); self.lanes.len()];
        let mut drifts = BTreeMap::new();
        // A lane's faults are drawn above its leases.
        let bottoms: Vec<i32> = self.lanes.iter().map(|lane| -9 - lane.above).collect();
        for (place, event) in self.events.iter().enumerate() {
            let Kind::Fault { until } = event.kind else { continue };
            let (from, to) = (micros(event.at), micros(until).min(self.end * 2));
            for lane in self.lanes_of(event) {
                let this = (place, self.bars.entry(place).or_default().len());
                let stays = until == Instant::NEVER;
                let replaced = if stays { drifts.insert(lane, this) } else { None };
                if let Some(earlier) = replaced {
                    self.band(earlier).to = from;
                }
                let ends: Vec<u64> = rows[lane].iter().map(|band| self.band(*band).to).collect();
                let soonest = (0..ends.len()).min_by_key(|row| ends[*row]);
                let free = rows[lane].iter().position(|band| Some(*band) == replaced);
                let free = free.or_else(|| ends.iter().position(|end| end + GAP <= from));
                let free = free.or(soonest.filter(|row| ends.len() >= MOST_ROWS && ends[*row] <= from));
                let row = free.unwrap_or(ends.len());
                if free.is_some() {
                    let earlier = std::mem::replace(&mut rows[lane][row], this);
                    self.band(earlier).label.iter_mut().for_each(|(_, room)| *room = from);
                } else {
                    rows[lane].push(this);
                    self.lanes[lane].above += FAULT_ROW;
                }
                let class = if stays { "fault lasting" } else { "fault" }.to_owned();
                let bar = Some((bottoms[lane] - FAULT_ROW * row as i32, FAULT_ROW - 1));
                let label = Some((event.sentence(WIDTH), self.end * 4));
                self.bars.entry(place).or_default().push(Shape { class, lane, from, to, bar, label, target: None });
            }
        }
    }

    fn band(&mut self, (place, shape): (usize, usize)) -> &mut Shape {
        &mut self.bars.get_mut(&place).expect("the bar should already be laid out")[shape]
    }

    /// Returns the display group of `events[place]`, or `None` if the event is hidden. A call's start event is hidden
    /// if its answer event is shown instead.
    fn group(&self, place: usize) -> Option<Group> {
        Some(match self.events[place].kind {
            Kind::Call { .. } if !self.unanswered.contains(&place) && !self.story.events.contains(&place) => {
                return None;
            }
            Kind::Call { .. } | Kind::Answer { .. } | Kind::Client | Kind::Session => Group::Clients,
            Kind::Message { is_election: true, .. } => Group::Elections,
            Kind::Message { .. } => Group::Messages,
            Kind::Log { .. } | Kind::Snapshot | Kind::Disk | Kind::Detail | Kind::Clock { .. } => Group::Details,
            _ => Group::Cluster,
        })
    }

    fn item(&self, place: usize) -> Item {
        let event = &self.events[place];
        let mut text = event.sentence(WIDTH * 2);
        if self.unanswered.contains(&place) {
            text += " -> no answer yet";
        }
        Item {
            at: micros(event.at),
            group: self.group(place).unwrap_or(Group::Clients),
            tag: event.kind.tag(),
            text,
            lanes: self.lanes_of(event),
            number: None,
            is_violation: false,
            shapes: self.bars.get(&place).cloned().unwrap_or_else(|| self.shapes(place).unwrap_or_default()),
        }
    }

    /// Returns the shapes to draw for an event: a bar for a call, or arrows for a message.
    fn shapes(&self, place: usize) -> Option<Vec<Shape>> {
        let event = &self.events[place];
        let is_in_story = self.story.events.contains(&place);
        let (lane, from, at) = (self.lane(event)?, micros(event.since()), micros(event.at));
        let shape = |class: &str, to| Shape { class: class.to_owned(), lane, from, to, ..Shape::default() };
        Some(match event.kind {
            Kind::Answer { ending, .. } => {
                let is_read = ending == Ending::Read || is_get(event);
                let outcome =
                    Shape { bar: Some(if is_read { READ_ROW } else { WRITE_ROW }), ..shape(event.kind.tag(), at) };
                if is_in_story || at.saturating_sub(from) < LONG_CALL {
                    return Some(vec![outcome]);
                }
                // A blocking query waits in a healthy cluster too.
                let wait = (!is_read).then(|| Shape { bar: Some(WAIT_ROW), ..shape("waiting", at) });
                [Shape { from: at, ..outcome }].into_iter().chain(wait).collect()
            }
            Kind::Call { .. } if is_in_story || !is_get(event) => {
                vec![Shape { bar: Some(WAIT_ROW), ..shape("waiting", self.end) }]
            }
            Kind::Message { to, is_election, arrivals } => {
                let target = Some(*self.lane_of.get(&(event.datacenter, to?))?);
                let class = if is_election { "election" } else { "message" };
                let arrows =
                    arrivals.into_iter().flatten().map(|arrival| Shape { target, ..shape(class, micros(arrival)) });
                let lost = (arrivals == [None; 2]).then(|| Shape { target, ..shape(&format!("{class} lost"), at) });
                arrows.chain(lost).collect()
            }
            _ => Vec::new(),
        })
    }
}
