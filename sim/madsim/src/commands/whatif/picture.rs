//! Draws an answer as SVG: one panel per figure, one lane per loss, and one dot per run.

use std::time::Duration;

use lictor_sim::stats::span;

use super::answer::{Answer, Figure, Reading, Row};
use super::verdict::wrap;

const STYLE: &str = "text{font:12px 'DejaVu Sans',Verdana,sans-serif;fill:#1a202c}\
    .title{font-size:16px;font-weight:bold}.figure{font-size:13px;font-weight:bold}.faint{fill:#5a6678;font-size:11px}\
    .middle{text-anchor:middle}.end{text-anchor:end}.wrong{fill:#c53030}.zebra{fill:#f4f6f9}.grid{stroke:#dde3ec}\
    .run{fill:#2b6cb0;fill-opacity:.5}.endless{fill:#c53030;fill-opacity:.6}\
    .median{stroke:#1a202c;stroke-width:2}.high{stroke:#b7791f;stroke-width:2;stroke-dasharray:3 2}";

// The following sizes are in pixels.
const MARGIN: f64 = 16.0;
const LINE: f64 = 18.0;
const LANE: f64 = 26.0;
const PLOT: f64 = 540.0;
/// The column of the runs whose wait has no end, and that of the numbers.
const NO_END: f64 = 70.0;
const NUMBERS: f64 = 190.0;
/// An upper bound on the average width of a character.
const CHARACTER: f64 = 7.2;

/// The maximum number of intervals on an axis.
const MAX_STEPS: u32 = 8;

struct Canvas {
    elements: Vec<String>,
    /// The position of the axes' zero.
    left: f64,
    /// The top of the free space.
    y: f64,
}

/// A linear axis from zero.
struct Scale {
    step: Duration,
    steps: u32,
}

/// Returns the picture, below the question, a description of the cluster and the verdict.
pub(super) fn draw(answer: &Answer<'_>, cluster: &str, verdict: &[String]) -> String {
    let names: Vec<String> = answer.rows.iter().map(|row| answer.question.loss_name(row.loss)).collect();
    let longest_name = names.iter().map(|name| name.chars().count()).max().unwrap_or(0);
    let left = 2.0 * MARGIN + longest_name as f64 * CHARACTER;
    let width = left + PLOT + NO_END + NUMBERS + MARGIN;
    let mut canvas = Canvas { elements: Vec::new(), left, y: MARGIN };

    let columns = ((width - 2.0 * MARGIN) / CHARACTER) as usize;
    canvas.paragraph("title", &answer.question.title(), columns);
    canvas.paragraph("faint", cluster, columns);
    canvas.y += LINE / 2.0;
    for sentence in verdict {
        canvas.paragraph("", sentence, columns);
    }
    for figure in Figure::ALL {
        canvas.panel(answer, figure, &names);
    }
    canvas.y += LINE / 2.0;
    let high = answer.percent().map_or_default(|percent| format!(", and the dashed line is p{percent}"));
    canvas.paragraph("faint", &format!("Each dot is one run. The solid line is the median{high}."), columns);

    let height = canvas.y + MARGIN;
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width:.0}\" height=\"{height:.0}\" \
         viewBox=\"0 0 {width:.0} {height:.0}\" role=\"img\">\n<title>{}</title>\n<style>{STYLE}</style>\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n{}\n</svg>\n",
        escape(&answer.question.title()),
        canvas.elements.join("\n")
    )
}

fn escape(text: &str) -> String {
    let text = text.replace(char::is_control, " ");
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

impl Scale {
    /// Returns the finest axis with round steps that reaches `longest`.
    fn new(longest: Duration) -> Self {
        let powers = (0..).map(|exponent| Duration::from_micros(10u64.pow(exponent)));
        let mut round = powers.flat_map(|power| [power, 2 * power, 5 * power]);
        let step = round.find(|step| *step * MAX_STEPS >= longest).expect("the steps should grow without a bound");
        Self { step, steps: (longest.div_duration_f64(step).ceil() as u32).max(1) }
    }

    fn offset(&self, reading: Reading) -> f64 {
        reading.time().map_or(PLOT + NO_END * 0.65, |time| PLOT * time.div_duration_f64(self.step * self.steps))
    }
}

impl Canvas {
    fn text(&mut self, class: &str, x: f64, y: f64, text: &str) {
        self.elements.push(format!("<text class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\">{}</text>", escape(text)));
    }

    /// Draws a vertical line across the current lane.
    fn mark(&mut self, class: &str, offset: f64, inset: f64) {
        let x = self.left + offset;
        let top = self.y + inset;
        let bottom = self.y + LANE - inset;
        self.elements.push(format!("<path class=\"{class}\" d=\"M{x:.1} {top:.1}V{bottom:.1}\"/>"));
    }

    fn paragraph(&mut self, class: &str, text: &str, columns: usize) {
        for line in wrap(text, columns) {
            self.y += LINE;
            self.text(class, MARGIN, self.y - 4.0, &line);
        }
    }

    fn panel(&mut self, answer: &Answer<'_>, figure: Figure, names: &[String]) {
        let readings = || answer.rows.iter().flat_map(|row| row.readings(figure)).map(|(_, reading)| reading);
        if readings().next().is_none() {
            return;
        }
        let longest = readings().filter_map(Reading::time).max();
        let scale = Scale::new(longest.unwrap_or_default());

        self.y += 2.0 * LINE;
        self.text("figure", MARGIN, self.y - 6.0, figure.title());
        for (at, (row, name)) in answer.rows.iter().zip(names).enumerate() {
            if at % 2 == 0 {
                let width = self.left + PLOT + NO_END + NUMBERS - MARGIN;
                let size = format!("width=\"{width:.1}\" height=\"{LANE}\"");
                self.elements.push(format!("<rect class=\"zebra\" x=\"{MARGIN}\" y=\"{:.1}\" {size}/>", self.y));
            }
            self.text("end", self.left - MARGIN / 2.0, self.y + LANE / 2.0 + 4.0, name);
            self.lane(answer, row, figure, &scale);
            self.y += LANE;
        }

        self.y += LINE - 4.0;
        for step in (0..=scale.steps).filter(|_| longest.is_some()) {
            let time = scale.step * step;
            let label = if step == 0 { "0".to_owned() } else { span(time) };
            self.text("faint middle", self.left + scale.offset(Reading::Took(time)), self.y, &label);
        }
        if readings().any(|reading| reading == Reading::NoEnd) {
            self.text("faint middle wrong", self.left + scale.offset(Reading::NoEnd), self.y, &Reading::NoEnd.text());
        }
    }

    fn lane(&mut self, answer: &Answer<'_>, row: &Row<'_>, figure: Figure, scale: &Scale) {
        for step in 0..=scale.steps {
            self.mark("grid", scale.offset(Reading::Took(scale.step * step)), 0.0);
        }
        let numbers_x = self.left + PLOT + NO_END;
        let baseline = self.y + LANE / 2.0 + 4.0;
        let Some(summary) = answer.summary(row, figure) else {
            let reason = if row.has_figures() { "nothing to measure" } else { "no answer" };
            return self.text("faint", numbers_x, baseline, reason);
        };

        for (at, (seed, reading)) in row.readings(figure).enumerate() {
            // Multiples of the golden ratio spread the dots evenly over the lane, so that equal values stay visible.
            let height = (0.5 + at as f64 * 0.618_034).fract();
            let x = self.left + scale.offset(reading);
            let y = self.y + 5.0 + height * (LANE - 10.0);
            let class = if reading == Reading::NoEnd { "endless" } else { "run" };
            let tip = format!("<title>seed {seed}: {}</title>", reading.text());
            self.elements.push(format!("<circle class=\"{class}\" cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3\">{tip}</circle>"));
        }
        for (class, reading) in [("high", summary.high), ("median", Some(summary.median))] {
            if let Some(reading) = reading.filter(|reading| *reading != Reading::NoEnd) {
                self.mark(class, scale.offset(reading), 2.0);
            }
        }
        let numbers = format!("median {}, worst {}", summary.median.text(), summary.worst.text());
        self.text("faint", numbers_x, baseline, &numbers);
    }
}
