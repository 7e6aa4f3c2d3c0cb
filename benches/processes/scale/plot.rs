//! Draws the times of the table against the number of peers, with logarithmic axes.

use std::fmt::Write;

use super::Figures;

const WIDE: f64 = 640.0;
const HIGH: f64 = 360.0;
const EDGE: f64 = 60.0;
/// The range of times in milliseconds.
const TIMES: (f64, f64) = (0.1, 100_000.0);
const LINES: [(&str, f64, &str); 5] = [
    ("all registered and linked, s", 1e3, "#3d4fc4"),
    ("a message: half of the peers after, ms", 1.0, "#2a8f5b"),
    ("a message: 99 % after, ms", 1.0, "#76b900"),
    ("a death: known to all after, ms", 1.0, "#b3261e"),
    ("three in ten at once: all known to all after, ms", 1.0, "#c77700"),
];

/// The position of a value on a logarithmic axis, from 0 to 1.
fn place(value: f64, (low, high): (f64, f64)) -> f64 {
    (value / low).log10() / (high / low).log10()
}

pub fn draw(sizes: &[usize], all: &[Figures]) -> String {
    let peers = (sizes[0] as f64 / 1.5, *sizes.last().unwrap() as f64 * 1.5);
    let x = |size: usize| EDGE + place(size as f64, peers) * (WIDE - 2.0 * EDGE);
    let y = |time: f64| HIGH - EDGE - place(time, TIMES) * (HIGH - 1.5 * EDGE);
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDE} {}\" font-family=\"sans-serif\" font-size=\"12\">\
         <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n",
        HIGH + 90.0
    );
    for exponent in -1..=5 {
        let (time, at) = (10_f64.powi(exponent), y(10_f64.powi(exponent)));
        let label = if time < 1e3 { format!("{time} ms") } else { format!("{} s", time / 1e3) };
        let _ = writeln!(
            svg,
            "<path d=\"M{EDGE} {at}H{}\" stroke=\"#ddd\"/><text x=\"{}\" y=\"{}\" text-anchor=\"end\">{label}</text>",
            WIDE - EDGE,
            EDGE - 6.0,
            at + 4.0
        );
    }
    for size in sizes {
        let _ = writeln!(
            svg,
            "<text x=\"{}\" y=\"{}\" text-anchor=\"middle\">{size} peers</text>",
            x(*size),
            HIGH - EDGE + 18.0
        );
    }
    for (line, (name, factor, colour)) in LINES.iter().enumerate() {
        let value =
            |figures: &Figures| figures.iter().find(|(of, _)| of == name).unwrap().1 * factor;
        let points =
            sizes.iter().zip(all).map(|(size, of)| format!("{:.1},{:.1}", x(*size), y(value(of))));
        let points = points.collect::<Vec<_>>().join(" ");
        let at = HIGH + 17.0 * line as f64;
        let words = name.trim_end_matches(", s").trim_end_matches(", ms");
        let _ = writeln!(
            svg,
            "<polyline points=\"{points}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"2\"/>\
             <path d=\"M{EDGE} {at}h20\" stroke=\"{colour}\" stroke-width=\"3\"/><text x=\"{}\" y=\"{}\">{words}</text>",
            EDGE + 28.0,
            at + 4.0
        );
    }
    svg.push_str("</svg>\n");
    svg
}
