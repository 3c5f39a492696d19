//! The page that an operator looks at first: the whole cluster, what is wrong and what to do about it, the nodes, and this node's last
//! minutes. It is one document without scripts, which loads itself anew.

use super::page::{escape, pairs};
use std::fmt::Write;

/// What the page shows.
#[derive(Clone, Debug, Default)]
pub struct Overview {
    /// Which node this is.
    pub title: String,
    /// Its version and age.
    pub about: String,
    /// None: the node is alone.
    pub cluster: Option<Summary>,
    pub troubles: Vec<Trouble>,
    /// It stands above the cards.
    pub nodes: Table,
    /// A sentence for each move that is under way.
    pub moves: Vec<String>,
    pub cards: Vec<Card>,
    /// They stand below the cards.
    pub tables: Vec<Table>,
}

/// Green, amber or red.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grade {
    Good,
    /// It works, with less redundancy.
    Degraded,
    Bad,
}

impl Grade {
    fn class(self) -> &'static str {
        match self {
            Grade::Good => "good",
            Grade::Degraded => "degraded",
            Grade::Bad => "bad",
        }
    }
}

/// The whole cluster.
#[derive(Clone, Debug)]
pub struct Summary {
    /// Whether every key is served.
    pub verdict: String,
    pub grade: Grade,
    pub detail: String,
    pub tiles: Vec<Tile>,
}

/// One figure of the whole cluster.
#[derive(Clone, Debug)]
pub struct Tile {
    pub name: &'static str,
    pub value: String,
    pub note: String,
}

/// Something that an operator should look after.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    pub what: String,
    pub remedy: String,
}

/// A table with neither rows nor a note is left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    pub title: &'static str,
    /// A sentence above the rows.
    pub note: String,
    pub heads: &'static [&'static str],
    pub rows: Vec<Vec<Cell>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cell {
    pub text: String,
    /// Of the style sheet.
    class: Option<&'static str>,
}

impl Cell {
    pub fn plain(text: impl Into<String>) -> Cell {
        Cell { text: text.into(), class: None }
    }

    pub fn dim(text: impl Into<String>) -> Cell {
        Cell { text: text.into(), class: Some("dim") }
    }

    /// A text of a user, which may be long.
    pub fn code(text: impl Into<String>) -> Cell {
        Cell { text: text.into(), class: Some("code") }
    }

    /// Green or red.
    pub fn judged(text: impl Into<String>, is_well: bool) -> Cell {
        Cell::graded(text, if is_well { Grade::Good } else { Grade::Bad })
    }

    pub fn graded(text: impl Into<String>, grade: Grade) -> Cell {
        Cell { text: text.into(), class: Some(grade.class()) }
    }
}

/// A figure now, and as a line.
#[derive(Clone, Debug)]
pub struct Card {
    pub name: &'static str,
    pub value: String,
    pub note: String,
    /// Of a limit, 0 to 1.
    pub share: Option<f64>,
    /// Oldest first; none where nothing was measured.
    pub points: Vec<Option<f64>>,
    /// Writes a value of the axis.
    pub unit: fn(f64) -> String,
}

impl Overview {
    /// Of a source that has nothing but these.
    pub(crate) fn of_info(health: Result<(), String>, info: &str) -> Overview {
        let rows = pairs(info).map(|(name, value)| vec![Cell::plain(name), Cell::plain(value)]).collect();
        Overview {
            troubles: health.err().into_iter().map(|what| Trouble { what, remedy: String::new() }).collect(),
            tables: vec![Table { title: "Figures", heads: &["name", "value"], rows, note: String::new() }],
            ..Overview::default()
        }
    }
}

const HEAD: &str = concat!(
    "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><meta http-equiv=\"refresh\" content=\"5\">",
    "<meta name=\"viewport\" content=\"width=device-width,initial-scale=1\"><title>ringkv</title><style>",
    include_str!("overview.css"),
    "</style>"
);

/// A table shows so many rows, unless the page is asked for all.
pub const ROWS_SHOWN: usize = 24;

pub(super) fn html(overview: &Overview, shows_all: bool) -> String {
    let Overview { title, about, cluster, troubles, nodes, moves, cards, tables } = overview;
    let mut out = String::from(HEAD);
    let _ = write!(out, "<h1>ringkv {}</h1><p class=\"dim\">{}</p>", escape(title), escape(about));
    if let Some(summary) = cluster {
        put_summary(&mut out, summary);
    }
    if troubles.is_empty() && cluster.as_ref().is_none_or(|summary| summary.grade == Grade::Good) {
        out.push_str("<p class=\"good\">Healthy. Nothing to do</p>");
    }
    for Trouble { what, remedy } in troubles {
        let _ = write!(out, "<div class=\"wrong\"><strong class=\"bad\">{}</strong><p>{}</p></div>", escape(what), escape(remedy));
    }
    for sentence in moves {
        let _ = write!(out, "<p class=\"move\">{}</p>", escape(sentence));
    }
    put_table(&mut out, nodes, true);
    if !cards.is_empty() {
        out.push_str("<h2>This node in the last 15 minutes</h2><div class=\"cards\">");
        cards.iter().for_each(|card| put_card(&mut out, card));
        out.push_str("</div>");
    }
    tables.iter().for_each(|table| put_table(&mut out, table, shows_all));
    out.push_str(
        "<p class=\"dim\">All figures: <a href=\"/info\">as text</a>, <a href=\"/info?json\">as JSON</a>, \
         <a href=\"/metrics\">for Prometheus</a>; <a href=\"/health\">health</a></html>\n",
    );
    out
}

fn put_summary(out: &mut String, Summary { verdict, grade, detail, tiles }: &Summary) {
    let _ = write!(out, "<div class=\"verdict {}\"><b>{}</b><p>{}</p></div>", grade.class(), escape(verdict), escape(detail));
    out.push_str("<div class=\"cards tiles\">");
    for Tile { name, value, note } in tiles {
        let _ = write!(out, "<div class=\"card\">{name}<b>{}</b><span class=\"dim\">{}</span></div>", escape(value), escape(note));
    }
    out.push_str("</div>");
}

fn put_table(out: &mut String, table: &Table, shows_all: bool) {
    let Table { title, note, heads, rows } = table;
    if rows.is_empty() && note.is_empty() {
        return;
    }
    let _ = write!(out, "<h2>{}</h2>", escape(title));
    if !note.is_empty() {
        let _ = write!(out, "<p>{}</p>", escape(note));
    }
    if rows.is_empty() {
        return;
    }
    out.push_str("<div class=\"wide\"><table><tr>");
    heads.iter().for_each(|head| _ = write!(out, "<th>{}", escape(head)));
    let shown = if shows_all { rows.len() } else { ROWS_SHOWN.min(rows.len()) };
    for row in &rows[..shown] {
        out.push_str("<tr>");
        for Cell { text, class } in row {
            let class = class.map(|class| format!(" class=\"{class}\"")).unwrap_or_default();
            let _ = write!(out, "<td{class}>{}", escape(text));
        }
    }
    out.push_str("</table></div>");
    if shown < rows.len() {
        let _ = write!(out, "<p><a href=\"/?all\">Show all {}</a></p>", rows.len());
    }
}

/// Size of a drawing, which is stretched to its card.
const WIDTH: f64 = 300.0;
const HEIGHT: f64 = 48.0;

fn put_card(out: &mut String, card: &Card) {
    let Card { name, value, note, share, points, unit } = card;
    let _ = write!(out, "<div class=\"card\">{}<b>{}</b><span class=\"dim\">{}</span>", escape(name), escape(value), escape(note));
    if let Some(share) = share {
        let _ = write!(out, "<meter min=\"0\" max=\"1\" low=\"0.8\" high=\"0.9\" optimum=\"0\" value=\"{share:.3}\"></meter>");
    }
    let highest = points.iter().flatten().copied().fold(0.0, f64::max);
    let top = if highest > 0.0 { unit(highest) } else { String::new() };
    let _ = write!(out, "<div class=\"chart\"><div class=\"y\"><span>{}</span><span>0</span></div>", escape(&top));
    let _ = write!(
        out,
        "<svg viewBox=\"0 0 {WIDTH} {HEIGHT}\" preserveAspectRatio=\"none\" role=\"img\" aria-label=\"{} over the last 15 minutes\">",
        escape(name)
    );
    // A gap between two lines is a time without a measurement.
    let step = WIDTH / (points.len().max(2) - 1) as f64;
    for line in points.iter().enumerate().collect::<Vec<_>>().split(|(_, point)| point.is_none()).filter(|line| !line.is_empty()) {
        out.push_str("<polyline points=\"");
        for (at, point) in line {
            let height = point.unwrap_or(0.0) / if highest > 0.0 { highest } else { 1.0 };
            let _ = write!(out, "{:.1},{:.1} ", *at as f64 * step, HEIGHT - 2.0 - height * (HEIGHT - 4.0));
        }
        out.push_str("\"/>");
    }
    out.push_str("</svg><div class=\"x\"><span>−15 min</span><span>now</span></div></div></div>");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_shows_every_figure_and_runs_nothing_it_is_told() {
        let page = html(&Overview::of_info(Err("<script>".to_owned()), "keys:12\n<b>:&\n"), false);
        assert!(page.contains("<tr><td>keys<td>12") && page.contains("&lt;script&gt;") && page.contains("<td>&lt;b&gt;<td>&amp;"));
        assert!(!page.contains("<script>") && html(&Overview::of_info(Ok(()), ""), false).contains("Healthy"));
    }

    #[test]
    fn who_is_gone_is_named_and_lines_have_gaps() {
        let nodes = Table { rows: vec![vec![Cell::plain("10.0.0.2:7400"), Cell::judged("dead", false)]], ..Table::default() };
        let card = Card {
            name: "requests",
            points: vec![Some(1.0), Some(2.0), None, Some(4.0)],
            note: String::new(),
            value: String::new(),
            share: None,
            unit: |value| value.to_string(),
        };
        let page = html(&Overview { nodes, cards: vec![card], ..Overview::default() }, false);
        assert!(page.contains("10.0.0.2:7400<td class=\"bad\">dead"));
        assert_eq!(page.matches("<polyline").count(), 2);
        assert!(page.contains("0.0,35.0 100.0,24.0 ") && page.contains("300.0,2.0 "), "{page}");
    }
}
