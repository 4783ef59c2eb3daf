//! The parts that the SVG charts of the demo and the benchmarks share.

/// The width of every chart, in SVG units.
pub const WIDTH: f64 = 960.0;

/// The style rules of the benchmarks' charts.
pub const BENCHMARK_STYLE: &str = ".name{font-weight:600}
.grid{stroke:currentColor;opacity:.14}.fine{stroke:currentColor;opacity:.06}
.ours{fill:#2f7fd6}.planned{fill:#2f9e63}.theirs{fill:#c2603a}.dot{fill-opacity:.45}
.median{stroke:currentColor;stroke-width:2}
.p0{fill:#4c78a8}.p1{fill:#e0913a}.p2{fill:#6a9f58}.p3{fill:#9467bd}.p4{fill:#c2603a}";

/// Returns an SVG image of the elements in `body`, for light and dark pages. `style` adds to the
/// rules for plain, `quiet` and `title` text.
pub fn document(title: &str, height: f64, style: &str, body: &str) -> String {
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" \
         width=\"{WIDTH}\" height=\"{height}\" role=\"img\">
<title>{title}</title>
<style>
svg{{background:#fff;color:#1c2733;font:12px system-ui,sans-serif}}
text{{fill:currentColor}}.quiet{{opacity:.65}}.title{{font-size:17px;font-weight:600}}{style}
@media(prefers-color-scheme:dark){{svg{{background:#12181f;color:#dbe4ee}}}}
</style>
{body}</svg>
"
    )
}

/// Escapes text for SVG.
pub fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}
