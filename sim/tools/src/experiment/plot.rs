//! Renders experiment results as SVG figures with vertically stacked line charts.
//!
//! Values outside the range of an axis are clamped to it. The background is white, so that a figure is also legible on
//! a dark page. The output is deterministic.

use std::ops::Range;

use plotters::coord::ranged1d::{KeyPointHint, NoDefaultFormatting, Ranged, ValueFormatter};
use plotters::prelude::*;

/// A titled figure with one or more panels.
#[derive(Clone, Debug)]
pub(crate) struct Figure {
    /// Title above all panels.
    pub(crate) title: String,
    /// Panels, from top to bottom.
    pub(crate) panels: Vec<Panel>,
}

/// A line chart with two axes.
#[derive(Clone, Debug)]
pub(crate) struct Panel {
    /// Title of the panel.
    pub(crate) title: String,
    /// Horizontal axis.
    pub(crate) x: Axis,
    /// Vertical axis.
    pub(crate) y: Axis,
    /// Lines, in the order of the legend.
    pub(crate) lines: Vec<Line>,
    /// The corner for the legend. Choose a corner in which the legend hides no line.
    pub(crate) legend: Legend,
}

/// An axis of a chart.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Axis {
    /// The label, which names the quantity and its unit.
    pub(crate) label: String,
    /// The range of the axis. On a logarithmic axis, both ends must be greater than 0.
    pub(crate) range: Range<f64>,
    /// Whether the axis is linear or logarithmic.
    pub(crate) scale: Scale,
}

/// Scale of an axis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scale {
    /// Equal distances represent equal differences.
    Linear,
    /// Equal distances represent equal ratios.
    Log,
}

/// A named line.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Line {
    /// Name in the legend.
    pub(crate) name: String,
    /// Points of the line.
    pub(crate) points: Vec<(f64, f64)>,
}

/// Corner of the legend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Legend {
    /// Bottom right.
    LowerRight,
    /// Top right.
    UpperRight,
}

/// Figure width, panel height and title height, in SVG units.
const WIDTH: u32 = 900;
const PANEL_HEIGHT: u32 = 480;
const TITLE_HEIGHT: u32 = 50;

/// The Okabe-Ito palette, which is safe for colour-blind readers. After the last colour, the palette repeats with
/// thinner lines.
const COLOURS: [RGBColor; 7] = [
    RGBColor(0, 0, 0),
    RGBColor(213, 94, 0),
    RGBColor(230, 159, 0),
    RGBColor(0, 158, 115),
    RGBColor(86, 180, 233),
    RGBColor(0, 114, 178),
    RGBColor(204, 121, 167),
];

/// Renders a figure as SVG.
///
/// # Errors
/// Returns an error message if an axis has an empty range, or is logarithmic and does not start above 0.
pub(crate) fn svg(figure: &Figure) -> Result<String, String> {
    for panel in &figure.panels {
        panel.x.check()?;
        panel.y.check()?;
    }
    let mut text = String::new();
    draw(figure, &mut text).map_err(|why| format!("cannot draw the figure: {why}"))?;
    Ok(text)
}

type Drawn<'a> = Result<(), DrawingAreaErrorKind<<SVGBackend<'a> as DrawingBackend>::ErrorType>>;
type Area<'a> = DrawingArea<SVGBackend<'a>, plotters::coord::Shift>;

fn draw<'a>(figure: &Figure, text: &'a mut String) -> Drawn<'a> {
    let panels = u32::try_from(figure.panels.len()).unwrap_or(u32::MAX).max(1);
    let size = (WIDTH, TITLE_HEIGHT.saturating_add(panels.saturating_mul(PANEL_HEIGHT)));
    let area = SVGBackend::with_string(text, size).into_drawing_area();
    area.fill(&WHITE)?;
    let area = area.titled(&figure.title, ("sans-serif", 25))?;
    for (panel, area) in figure.panels.iter().zip(area.split_evenly((panels as usize, 1))) {
        draw_panel(panel, &area)?;
    }
    area.present()
}

fn draw_panel<'a>(panel: &Panel, area: &Area<'a>) -> Drawn<'a> {
    let mut chart = ChartBuilder::on(area)
        .margin(14)
        .margin_right(40)
        .caption(&panel.title, ("sans-serif", 20))
        .x_label_area_size(52)
        .y_label_area_size(66)
        .build_cartesian_2d(panel.x.clone(), panel.y.clone())?;
    chart
        .configure_mesh()
        .x_desc(&panel.x.label)
        .y_desc(&panel.y.label)
        .axis_desc_style(("sans-serif", 18))
        .label_style(("sans-serif", 15))
        .max_light_lines(2)
        .bold_line_style(BLACK.mix(0.22))
        .light_line_style(BLACK.mix(0.08))
        .draw()?;
    for (number, line) in panel.lines.iter().enumerate() {
        let width = 2_usize.saturating_sub(number / COLOURS.len()).max(1);
        let style = COLOURS[number % COLOURS.len()].stroke_width(u32::try_from(width).unwrap_or(1));
        chart
            .draw_series(LineSeries::new(line.points.iter().copied(), style))?
            .label(&line.name)
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 24, y)], style));
    }
    let corner = match panel.legend {
        Legend::LowerRight => SeriesLabelPosition::LowerRight,
        Legend::UpperRight => SeriesLabelPosition::UpperRight,
    };
    chart
        .configure_series_labels()
        .position(corner)
        .margin(12)
        .legend_area_size(32)
        .label_font(("sans-serif", 16))
        .background_style(WHITE.mix(0.9))
        .border_style(BLACK.mix(0.4))
        .draw()
}

impl Axis {
    fn check(&self) -> Result<(), String> {
        let Self { label, range: Range { start, end }, scale } = self;
        if !(start.is_finite() && end.is_finite() && start < end) {
            return Err(format!(
                "the axis `{label}` has the invalid range {start} to {end}: both ends must be finite, and the start \
                 must be less than the end"
            ));
        }
        if *scale == Scale::Log && *start <= 0.0 {
            return Err(format!(
                "the logarithmic axis `{label}` cannot start at {start}: the start must be greater than 0"
            ));
        }
        Ok(())
    }

    /// Returns a value's relative position on the axis, clamped to the range from 0 to 1.
    fn place(&self, value: f64) -> f64 {
        let Range { start, end } = self.range;
        let part = match self.scale {
            Scale::Linear => (value - start) / (end - start),
            Scale::Log => (value.max(f64::MIN_POSITIVE) / start).ln() / (end / start).ln(),
        };
        part.clamp(0.0, 1.0)
    }

    /// Returns the axis values that get labels. Uses the smallest round spacing that produces no more than `most`
    /// labels.
    fn labelled(&self, most: usize) -> Vec<f64> {
        let divisions: Vec<Vec<f64>> = match self.scale {
            Scale::Linear => {
                let step = 10_f64.powf((self.range.end - self.range.start).log10().floor() - 2.0);
                let factors = [1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0, 200.0, 500.0];
                factors.map(|factor| self.multiples(step * factor)).into()
            }
            Scale::Log => {
                let within: [&[f64]; 3] = [&[1.0, 2.0, 5.0], &[1.0, 3.0], &[1.0]];
                within.map(|within| self.decades(within)).into()
            }
        };
        divisions.into_iter().find(|ticks| ticks.len() <= most).unwrap_or_default()
    }

    /// Returns the values at which to draw minor grid lines.
    fn ruled(&self, most: usize) -> Vec<f64> {
        match self.scale {
            Scale::Linear => self.labelled(most),
            Scale::Log => self.decades(&[1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 7.0, 8.0, 9.0]),
        }
    }

    fn multiples(&self, step: f64) -> Vec<f64> {
        let first = (self.range.start / step - 1e-9).ceil() as i64;
        let last = (self.range.end / step + 1e-9).floor() as i64;
        (first..=last).map(|n| n as f64 * step).collect()
    }

    fn decades(&self, within: &[f64]) -> Vec<f64> {
        let exponents = self.range.start.log10().floor() as i32..=self.range.end.log10().ceil() as i32;
        let all = exponents.flat_map(|exponent| within.iter().map(move |factor| factor * 10_f64.powi(exponent)));
        let slack = 1e-9;
        all.filter(|v| *v >= self.range.start * (1.0 - slack) && *v <= self.range.end * (1.0 + slack)).collect()
    }
}

impl Ranged for Axis {
    type FormatOption = NoDefaultFormatting;
    type ValueType = f64;

    fn map(&self, value: &f64, (from, to): (i32, i32)) -> i32 {
        from + (f64::from(to - from) * self.place(*value)).round() as i32
    }

    fn key_points<Hint: KeyPointHint>(&self, hint: Hint) -> Vec<f64> {
        if hint.weight().allow_light_points() {
            self.ruled(hint.max_num_points())
        } else {
            self.labelled(hint.max_num_points())
        }
    }

    fn range(&self) -> Range<f64> {
        self.range.clone()
    }
}

impl ValueFormatter<f64> for Axis {
    /// Formats a value with thousands separators and no trailing zeros. Rounds to hide floating-point errors.
    fn format_ext(&self, value: &f64) -> String {
        let rounded = format!("{value:.6}");
        let plain = rounded.trim_end_matches('0').trim_end_matches('.');
        let (whole, fraction) = plain.split_once('.').map_or((plain, ""), |(whole, fraction)| (whole, fraction));
        let mut grouped = String::new();
        for (at, digit) in whole.char_indices() {
            if at > 0 && (whole.len() - at).is_multiple_of(3) && grouped != "-" {
                grouped.push(',');
            }
            grouped.push(digit);
        }
        if fraction.is_empty() { grouped } else { format!("{grouped}.{fraction}") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn axis(range: Range<f64>, scale: Scale) -> Axis {
        Axis { label: "time (ms)".to_owned(), range, scale }
    }

    fn figure(x: Axis) -> Figure {
        let line = Line { name: "a <line>".to_owned(), points: vec![(1.0, 0.0), (10.0, 50.0), (5000.0, 100.0)] };
        let y = Axis { label: "share (%)".to_owned(), ..axis(0.0..100.0, Scale::Linear) };
        let panel = Panel { title: "panel".to_owned(), x, y, lines: vec![line], legend: Legend::LowerRight };
        Figure { title: "figure".to_owned(), panels: vec![panel.clone(), panel] }
    }

    #[test]
    fn figure_has_all_texts_and_a_white_background() {
        let text = svg(&figure(axis(1.0..1000.0, Scale::Log))).unwrap();
        assert_eq!(text, svg(&figure(axis(1.0..1000.0, Scale::Log))).unwrap());
        for wanted in ["figure", "panel", "time (ms)", "share (%)", "a &lt;line&gt;", "1,000", "#FFFFFF", "</svg>"] {
            assert!(text.contains(wanted), "{wanted} is missing in {text}");
        }
        assert_eq!(text.matches(r##"stroke="#000000" stroke-width="2""##).count(), 4, "two lines and their keys");
    }

    #[test]
    fn invalid_axes_are_rejected() {
        for (range, scale) in
            [(0.0..10.0, Scale::Log), (1.0..1.0, Scale::Linear), (2.0..1.0, Scale::Log), (0.0..f64::NAN, Scale::Linear)]
        {
            let refusal = svg(&figure(axis(range.clone(), scale))).unwrap_err();
            assert!(refusal.contains("time (ms)"), "{range:?}: {refusal}");
        }
    }

    #[test]
    fn ticks_are_round_and_few() {
        let log = axis(100.0..100_000.0, Scale::Log);
        assert_eq!(log.labelled(12), [100., 200., 500., 1e3, 2e3, 5e3, 1e4, 2e4, 5e4, 1e5]);
        assert_eq!(log.labelled(4), [100.0, 1e3, 1e4, 1e5]);
        let linear = axis(0.0..600.0, Scale::Linear);
        assert_eq!(linear.labelled(8), [0.0, 100.0, 200.0, 300.0, 400.0, 500.0, 600.0]);
        assert_eq!(linear.labelled(2), [0.0, 500.0]);
    }

    #[test]
    fn values_are_clamped_to_the_axis() {
        let log = axis(1.0..10_000.0, Scale::Log);
        assert_eq!([log.map(&100.0, (0, 400)), log.map(&0.0, (0, 400)), log.map(&1e9, (0, 400))], [200, 0, 400]);
        // The vertical axis runs upwards.
        assert_eq!(axis(0.0..100.0, Scale::Linear).map(&25.0, (400, 0)), 300);
    }

    #[test]
    fn labels_are_plain_numbers() {
        let axis = axis(0.0..1.0, Scale::Linear);
        let texts = [0.1 + 0.2, 1e5, 1_234_567.0, -100.0, -1000.0, 0.0].map(|value| axis.format_ext(&value));
        assert_eq!(texts, ["0.3", "100,000", "1,234,567", "-100", "-1,000", "0"]);
    }
}
