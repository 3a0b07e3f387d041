//! Renders the overview page: the service and node counts, the warnings, the causes of failures, and the latest events.

use lictor_core::causes::{Cause, Fault, Report, Severity};
use lictor_core::status::{Counts, FILTERED, headline};
use maud::{Html, html};

use super::health::{self, Onsets, Status};
use super::reader::{Failure, Reader};
use super::survey::Survey;
use super::urls::{Page, Place};
use super::widgets::{Content, Paged, ROWS, count, heading, link, load_error, more, name, number};
use super::{activity, warnings};

/// The number of recent events shown on the overview.
const EVENTS: usize = 6;

/// The maximum number of nodes shown in one row of the overview. An expanded row shows at most this many check outputs.
const NAMED: usize = 3;

pub(super) async fn page(reader: &Reader<'_>) -> Result<Content, Failure> {
    let place = reader.place;
    let (survey, services, nodes, recent, warnings::Findings { warnings, has_members, .. }) = tokio::join!(
        Survey::take(reader, ROWS, Counts::includes),
        reader.services(),
        reader.nodes(),
        // A job has two events, but takes one row.
        reader.activity(2 * EVENTS, true),
        warnings::read(reader, None, true),
    );
    let warned = html! {
        @if !warnings.is_empty() {
            (heading("Cluster warnings", warnings.len()))
            @if let Some(why) = headline(&warnings) { p { strong { (place.datacenter) " is degraded." } " " (why) } }
            ul.causes #warnings { @for warning in warnings.iter().take(ROWS) { (warnings::row(warning)) } }
            (more(warnings.len(), ROWS))
        }
    };
    let (survey, services, nodes) = match survey.and_then(|survey| Ok((survey, services?, nodes?.len()))) {
        // The warnings need no server, and may explain why none responds.
        Err(failure) if !failure.is_refusal() && !warnings.is_empty() => {
            let body = html! { (load_error(&failure)) (warned) };
            return Ok(Content { status: failure.status(), ..Content::new("Overview", &body) });
        }
        read => read?,
    };
    let recent = recent.map(|mut recent| {
        activity::merge_jobs(&mut recent.events);
        recent.events.truncate(EVENTS);
        recent
    });
    let report = &survey.report;
    let counts = Counts::new(services.keys(), report);
    let onsets = recent.as_ref().map_or_default(Onsets::of);
    let sees_all = !reader.visitor.ui.has_access_control || recent.as_ref().is_ok_and(|it| it.sees_all_health);
    let paged = Paged::list(place, &report.causes);
    let body = html! {
        (tiles(place, &counts, nodes, services.len() > counts.services))
        @if !sees_all { p.soft { (FILTERED) } }
        (survey.caveat())
        (warned)
        @if !warnings.is_empty() && report.causes.is_empty() { h2 { "Health checks" } }
        @if !report.causes.is_empty() {
            (heading("Needs attention", report.causes.len()))
            ul.causes { @for cause in paged.rows { (row(place, report, &onsets, cause)) } }
            (paged.links)
        } @else if reader.is_health_outdated() {
            p.empty { (Status::Unchecked.icon()) " No failures had been recorded when the leader was lost." }
        } @else if sees_all {
            p.empty.all-clear { (Status::Passing.icon()) " No checks are failing." }
        } @else {
            p.empty {
                (Status::Unchecked.icon()) " No checks are failing on the " (count(nodes, "node")) " and "
                (count(counts.services, "service")) " that your token can read."
            }
        }
        @if !has_members {
            p.soft {
                "Warnings about certificates, backups and audit logs are not shown, because this agent cannot list the \
                 members of " (place.datacenter) "."
            }
        }
        h2 { "Recent activity" }
        @match &recent {
            Ok(recent) if recent.events.is_empty() => p.empty { "No events to show. " (activity::scope(recent)) },
            Ok(recent) => { (activity::events(place, &recent.events)) p { a href=(place.to(Page::Activity)) { "All activity" } " " span.soft { (activity::scope(recent)) } } },
            Err(failure) => (load_error(failure)),
        }
    };
    Ok(Content::new("Overview", &body))
}

/// Renders the numbers of services and nodes in each state, as links to the filtered lists. The numbers omit the
/// built-in service, which the list contains if `lists_built_in` is set.
fn tiles(place: &Place, counts: &Counts, nodes: usize, lists_built_in: bool) -> Html {
    let part = |page: Page, severity: Severity, count: usize| {
        let (status, to) =
            (Status::of_severity(severity), Place { state: severity.name().to_owned(), ..place.to(page) });
        html! {
            a href=(to) {
                span.icon.(status.class()) aria-hidden="true" {} " " (number(count)) " " (Counts::words(severity))
            }
        }
    };
    html! {
        div.tiles {
            p {
                a.total href=(place.to(Page::Services(None))) { (count(counts.services, "service")) }
                @if lists_built_in { span.soft title="The built-in service of the servers" { "plus consul" } }
                @for &(severity, count) in &counts.service_states { (part(Page::Services(None), severity, count)) }
            }
            p {
                a.total href=(place.to(Page::Nodes(None))) { (count(nodes, "node")) }
                @for &(severity, count) in &counts.node_states { (part(Page::Nodes(None), severity, count)) }
            }
        }
    }
}

fn row(place: &Place, report: &Report, onsets: &Onsets, cause: &Cause) -> Html {
    let (check, status) = (cause.check(), Status::of_severity(cause.severity));
    let (to, subject) = if cause.is_node() {
        (place.node(&check.node), &check.node)
    } else {
        (place.service(&check.service_name), &check.service_name)
    };
    let nodes = cause.nodes();
    let has_output =
        cause.fault > Fault::Maintenance && cause.checks.iter().any(|check| !check.output.trim().is_empty());
    html! {
        li.(status.class()) data-key={ (to) "#" @if !cause.is_node() { (name(&check.node)) "/" (name(&check.id)) } } {
            (status.badge())
            div.subject {
                strong { @if cause.is_node() { "Node " } (link(&to, subject)) }
                small { (impact(report, cause)) }
            }
            div.why {
                p {
                    (cause.explanation())
                    @if !cause.is_node() {
                        span.soft { " on " }
                        @for (position, node) in nodes.iter().take(NAMED).enumerate() {
                            @if position > 0 { ", " } (link(&place.node(node), node))
                        }
                        (more(nodes.len(), NAMED))
                    }
                }
                @if cause.is_node() && !cause.services.is_empty() { (affected(place, report, cause)) }
                @if has_output {
                    details {
                        summary { "Output" }
                        @for check in cause.checks.iter().take(NAMED) {
                            p.soft { (health::title(check)) " on " (link(&place.node(&check.node), &check.node)) }
                            (health::full_output(check))
                        }
                        (more(cause.checks.len(), NAMED))
                    }
                }
            }
            span.num { (onsets.since(&cause.checks)) }
        }
    }
}

/// Describes the impact of one cause of failure. For a node failure, the text gives the number of affected services.
/// Otherwise it gives the number of instances that remain available.
fn impact(report: &Report, cause: &Cause) -> String {
    if cause.is_node() {
        // The node may have services that the token cannot read, so a count of 0 would be misleading.
        return match cause.services.len() {
            0 => String::new(),
            services => format!("affects {}", count(services, "service")),
        };
    }
    match report.service(&cause.check().service_name).and_then(|service| service.availability) {
        Some((available, total)) => format!("{} of {} available", number(available), number(total)),
        None => String::new(),
    }
}

/// Renders the services on a failing node, starting with those that are down.
fn affected(place: &Place, report: &Report, cause: &Cause) -> Html {
    // Limit the number of names, because a row has little space and a page holds 50 rows.
    const SHOWN: usize = 16;
    let hidden = cause.services.get(SHOWN..).unwrap_or_default();
    let hidden_down = hidden.iter().filter(|service| report.is_down(service)).count();
    html! {
        p.affected {
            @for service in cause.services.iter().take(SHOWN) {
                @let is_down = report.is_down(service);
                span.tag.alarm[is_down] { (link(&place.service(service), service)) @if is_down { " is down" } } " "
            }
            // A phone shows only the alarms.
            @if hidden_down > 0 { span.alarm { "and " (number(hidden_down)) " more down" } }
            (more(hidden.len(), hidden_down))
        }
    }
}
