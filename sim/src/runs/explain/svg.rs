//! Renders a run's timeline as a static SVG image, with the failure summary below it. The image shows the initial view
//! of the interactive page, and uses the same layout as `draw` in `page.js`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write as _};

use super::STYLE;
use super::scene::{Group, HINT, Item, LEGEND, Scene, Shape};
use crate::world::event_log::text::{shorten, wrap};

const WIDTH: f64 = 1_280.0;

/// Left edge of the time axis, to the right of the host names.
const LEFT: f64 = 64.0;

/// Right edge of the time axis, to the left of the host states.
const RIGHT: f64 = WIDTH - 240.0;

/// Average width of a character in a label.
const CHARACTER: f64 = 6.2;

/// Average width of a character in a bold label, and the classes of the shapes that have such labels.
const BOLD_CHARACTER: f64 = 7.2;
const BOLD: [&str; 3] = ["leader", "down", "outage"];

/// Distance between lines of text.
const LINE: f64 = 19.0;

/// Renders the scene as an SVG document.
pub(super) fn draw(scene: &Scene) -> String {
    let mut canvas = Canvas { scene, svg: String::new(), y: 6.0, lines: Vec::new() };
    canvas.heading();
    canvas.lanes();
    canvas.legend();
    canvas.story();
    let (height, body) = (canvas.y + 14.0, canvas.svg);
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" class=\"picture\" width=\"{WIDTH}\" height=\"{height}\" \
         viewBox=\"0 0 {WIDTH} {height}\">\n<style>{STYLE}</style>\n<rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n{body}</svg>\n"
    )
}

struct Canvas<'a> {
    scene: &'a Scene,
    svg: String,
    /// The y coordinate of the bottom of the content drawn so far.
    y: f64,
    /// The y coordinate of each lane's line.
    lines: Vec<f64>,
}

impl Canvas<'_> {
    fn heading(&mut self) {
        let scene = self.scene;
        self.paragraph(if scene.moment.is_some() { "headline" } else { "headline passed" }, 12.0, 140, &scene.headline);
        if let Some(cause) = &scene.cause {
            self.paragraph("cause", 12.0, 160, &format!("Cause: {cause}."));
        }
        for line in scene.details.iter().chain([&scene.plan]) {
            self.paragraph("faint", 12.0, 200, line);
        }
    }

    fn lanes(&mut self) {
        let (scene, top) = (self.scene, self.y + 24.0);
        self.text("faint", RIGHT + 12.0, top - 4.0, &scene.states);
        self.y = top;
        for (number, lane) in scene.lanes.iter().enumerate() {
            if number % 2 == 0 {
                let (y, height) = (self.y, lane.above + lane.below);
                let _ = writeln!(self.svg, r#"<rect class="zebra" y="{y}" width="{WIDTH}" height="{height}"/>"#);
            }
            let y = self.y + f64::from(lane.above);
            self.lines.push(y);
            self.y = y + f64::from(lane.below);
            if lane.below > 0 {
                self.line("lane", (LEFT, y), (RIGHT, y));
            }
            self.text("name", 6.0, if lane.below > 0 { y + 4.0 } else { y - 14.0 }, &lane.name);
            self.text("state", RIGHT + 12.0, y, &lane.state[0]);
            self.text("faint", RIGHT + 12.0, y + 14.0, &lane.state[1]);
        }
        self.axis(top);
        self.shapes();
        if let Some(x) = scene.moment.map(|moment| self.x(moment)) {
            self.line("moment", (x, top - 8.0), (x, self.y));
        }
        self.numbers();
        self.y += 20.0;
    }

    fn axis(&mut self, top: f64) {
        let (from, to) = self.scene.view;
        let steps = (0..12).flat_map(|power| [1, 2, 5].map(|digit| digit * 10_u64.pow(power)));
        let step = steps.into_iter().find(|step| (to - from) / step < 10).unwrap_or(u64::MAX);
        let decimals = 6_usize.saturating_sub(step.ilog10() as usize);
        for time in (from.div_ceil(step)..=to / step).map(|number| number * step) {
            let x = self.x(time);
            self.line("grid", (x, top), (x, self.y));
            self.text("faint middle", x, self.y + 14.0, &format!("{:.decimals$} s", time as f64 / 1e6));
        }
    }

    fn shapes(&mut self) {
        let scene = self.scene;
        let (from, to) = scene.view;
        let shapes = scene.items.iter().flat_map(|item| item.shapes.iter().map(move |shape| (item, shape)));
        let (arrows, bars): (Vec<_>, Vec<_>) = shapes
            .filter(|(_, shape)| shape.from <= to && shape.to >= from)
            .partition(|(_, shape)| shape.bar.is_none());
        // Thousands of calls can map to the same pixels, so draw each distinct bar only once.
        let mut drawn = BTreeSet::new();
        for (item, shape) in &bars {
            let ends = [shape.from, shape.to].map(|time| self.x(time).clamp(LEFT, RIGHT) as u64);
            if drawn.insert((&shape.class, shape.lane, shape.bar, ends)) {
                self.bar(item, shape);
            }
        }
        for group in [Group::Messages, Group::Elections] {
            let arrows: Vec<_> = arrows.iter().filter(|(item, _)| item.group == group).collect();
            for (item, shape) in
                arrows.iter().filter(|(item, _)| arrows.len() <= scene.most_arrows || item.number.is_some())
            {
                self.arrow(item, shape);
            }
        }
        bars.iter().for_each(|(_, shape)| self.label(shape));
    }

    fn bar(&mut self, item: &Item, shape: &Shape) {
        let Some((top, height)) = shape.bar else { return };
        let (x, y) = (self.x(shape.from).max(LEFT), self.lines[shape.lane] + f64::from(top));
        let width = (self.x(shape.to).min(RIGHT) - x).max(1.5);
        let (class, title) = (&shape.class, Escaped(&item.text));
        let _ = writeln!(
            self.svg,
            r#"<rect class="{class}" x="{x:.1}" y="{y}" width="{width:.1}" height="{height}"><title>{title}</title></rect>"#
        );
    }

    fn label(&mut self, shape: &Shape) {
        let (Some((top, height)), Some((text, room))) = (shape.bar, &shape.label) else { return };
        let end = self.x(*room).min(if shape.class.starts_with("fault") { WIDTH } else { RIGHT });
        let x = self.x(shape.from).max(LEFT) + 12.0;
        let is_bold = BOLD.into_iter().any(|class| shape.class.starts_with(class));
        let fit = ((end - x) / if is_bold { BOLD_CHARACTER } else { CHARACTER }) as usize;
        if fit >= 6 {
            let y = self.lines[shape.lane] + f64::from(top + height / 2 + 4);
            self.text(&format!("label on-{}", shape.class), x, y, &shorten(text, fit));
        }
    }

    /// Draws a message. A delivered message is a line that ends in a dot. A lost message is a short line that ends in a
    /// cross.
    fn arrow(&mut self, item: &Item, shape: &Shape) {
        let Some(target) = shape.target else { return };
        let (x1, y1, x2, y2) = (self.x(shape.from), self.lines[shape.lane], self.x(shape.to), self.lines[target]);
        let at = |x: f64| if x1 < x2 { y1 + (y2 - y1) * (x - x1) / (x2 - x1) } else { y1 };
        let (start, end) = (x1.max(LEFT), x2.min(RIGHT));
        let way = match shape.class.ends_with("lost") {
            true => format!("M{x1:.1} {y1}v{}m-3 -3l6 6m0 -6l-6 6", 22.0_f64.copysign(y2 - y1)),
            false if end < x2 => format!("M{start:.1} {:.1}L{end:.1} {:.1}", at(start), at(end)),
            false => format!("M{start:.1} {:.1}L{x2:.1} {y2}m-2 0a2 2 0 0 0 4 0a2 2 0 0 0 -4 0", at(start)),
        };
        let _ = writeln!(
            self.svg,
            r#"<path class="{}" d="{way}"><title>{}</title></path>"#,
            shape.class,
            Escaped(&item.text)
        );
    }

    /// Labels events on the timeline with their numbers from the failure summary. A label is moved left if it would
    /// overlap the label of a later event.
    fn numbers(&mut self) {
        let scene = self.scene;
        let mut free = BTreeMap::new();
        for item in scene.items.iter().rev().filter(|item| (scene.view.0..=scene.view.1).contains(&item.at)) {
            let (Some(number), Some(lane)) = (item.number, item.lanes.first()) else { continue };
            let below = item.shapes.first().and_then(|shape| shape.bar).map_or(0, |(top, height)| top + height / 2);
            let (at, y) = (self.x(item.at), self.lines[*lane] + f64::from(below));
            let free = free.entry((*lane, if below > 0 { 1 } else { below })).or_insert(f64::MAX);
            let x = at.min(*free);
            *free = x - 17.0;
            self.line("stem", (x, y), (at, y));
            self.number(item, number, x, y);
        }
    }

    fn number(&mut self, item: &Item, number: usize, x: f64, y: f64) {
        let class = if item.is_violation { "number violation" } else { "number" };
        let _ = writeln!(self.svg, r#"<circle class="{class}" cx="{x:.1}" cy="{y}" r="8"/>"#);
        self.text("digit", x, y + 3.5, &number.to_string());
    }

    fn legend(&mut self) {
        self.y += LINE;
        let mut x = 12.0;
        for (class, meaning) in LEGEND {
            let _ =
                writeln!(self.svg, r#"<rect class="{class}" x="{x:.1}" y="{}" width="14" height="10"/>"#, self.y - 9.0);
            self.text("faint", x + 18.0, self.y, meaning);
            x += 30.0 + meaning.len() as f64 * CHARACTER;
        }
        self.paragraph("faint", 12.0, 200, HINT);
        self.y += 8.0;
    }

    fn story(&mut self) {
        for item in &self.scene.items {
            let Some(number) = item.number else { continue };
            let y = self.y + LINE;
            self.number(item, number, 20.0, y - 4.0);
            self.text("told end", 100.0, y, &format!("{}.{:03} s", item.at / 1_000_000, item.at / 1_000 % 1_000));
            self.paragraph(if item.is_violation { "told wrong" } else { "told" }, 112.0, 165, &item.text);
        }
    }

    /// Appends a paragraph at the bottom, wrapped to `width` characters.
    fn paragraph(&mut self, class: &str, x: f64, width: usize, text: &str) {
        for line in wrap(text, width) {
            self.y += LINE;
            self.text(class, x, self.y, &line);
        }
    }

    fn text(&mut self, class: &str, x: f64, y: f64, text: &str) {
        let _ = writeln!(self.svg, r#"<text class="{class}" x="{x:.1}" y="{y}">{}</text>"#, Escaped(text));
    }

    fn line(&mut self, class: &str, (x1, y1): (f64, f64), (x2, y2): (f64, f64)) {
        let _ = writeln!(self.svg, r#"<path class="{class}" d="M{x1:.1} {y1}L{x2:.1} {y2}"/>"#);
    }

    fn x(&self, time: u64) -> f64 {
        let (from, to) = (self.scene.view.0 as f64, self.scene.view.1 as f64);
        LEFT + (RIGHT - LEFT) * (time as f64 - from) / (to - from)
    }
}

/// Text that is escaped for XML when displayed.
struct Escaped<'a>(&'a str);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.chars().try_for_each(|c| match c {
            '&' => f.write_str("&amp;"),
            '<' => f.write_str("&lt;"),
            '>' => f.write_str("&gt;"),
            // XML cannot represent these characters.
            '\0'..='\x1f' | '\u{fffe}' | '\u{ffff}' => f.write_char(char::REPLACEMENT_CHARACTER),
            c => f.write_char(c),
        })
    }
}
