//! Describes an answer for scripts.

use serde_json::{Map, Value, json};

use super::answer::{Answer, Fate, Figure, Reading, Row};

const fn key(figure: Figure) -> &'static str {
    match figure {
        Figure::Outage => "write_outage",
        Figure::LatencyBefore => "write_latency_before",
        Figure::LatencyDuring => "write_latency_during",
        Figure::Takeover => "lock_takeover",
        Figure::Removal => "discovery_removal",
    }
}

fn seconds(reading: Reading) -> Value {
    reading.time().map_or_else(|| json!("no end"), |time| json!(time.as_secs_f64()))
}

/// Returns one object per row.
pub(super) fn variants(answer: &Answer<'_>) -> Value {
    answer.rows.iter().map(|row| describe(answer, row)).collect()
}

fn describe(answer: &Answer<'_>, row: &Row<'_>) -> Value {
    let question = answer.question;
    let values = question.axes.iter().zip(&question.variants[row.loss.variant].values);
    let values: Map<String, Value> = values.map(|(axis, value)| (axis.name.clone(), value.clone())).collect();
    let flaw = row.flaw.as_ref().map(|flaw| {
        let rule = flaw.report.failure.as_ref().map(|failure| &failure.rule);
        json!({ "seed": flaw.seed, "rule": rule, "message": format!("the run {}", flaw.why) })
    });
    let mut fields = json!({
        "values": values,
        "lost_zone": row.loss.zone.as_ref().map(|zone| &zone.name),
        "survives": (row.fate() != Fate::Unknown).then(|| row.fate() == Fate::Survives),
        "failure": flaw,
        "lost_locks": row.has_figures().then(|| row.lost_locks()),
        "plan": row.loss.plan.to_json(),
    });

    let runs = row.runs.iter().filter(|_| row.has_figures());
    let mut runs: Vec<Value> = runs
        .map(|(seed, figures)| json!({ "seed": seed, "lost_locks": figures.lost_locks_of_survivors, "figures": figures }))
        .collect();
    for figure in Figure::ALL {
        fields[key(figure)] = json!(answer.summary(row, figure).map(|summary| {
            json!({ "median": seconds(summary.median), "high": summary.high.map(seconds), "worst": seconds(summary.worst) })
        }));
        for (run, figures) in runs.iter_mut().zip(row.runs.values()) {
            run[key(figure)] = json!(figure.read(figures, row.setup.length).map(seconds));
        }
    }
    fields["runs"] = json!(runs);
    fields
}
