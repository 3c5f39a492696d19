//! The page that an operator looks at first: what is wrong and what to do about it, the nodes, the last minutes as lines. It is one
//! document without scripts, which loads itself anew.

use super::page::{escape, pairs};
use std::fmt::Write;

/// What the page shows.
#[derive(Clone, Debug, Default)]
pub struct Overview {
    /// Which node this is.
    pub title: String,
    /// Its version and age.
    pub about: String,
    pub troubles: Vec<Trouble>,
    pub nodes: Vec<NodeRow>,
    pub cards: Vec<Card>,
    /// What the node holds: names, and a word on each.
    pub rows: Vec<(String, String)>,
}

/// Something that an operator should look after.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    pub what: String,
    pub remedy: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRow {
    pub name: String,
    pub address: String,
    pub state: String,
    pub is_well: bool,
}

/// A figure now, and as a line.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Card {
    pub name: &'static str,
    pub value: String,
    pub note: String,
    /// Of a limit, 0 to 1.
    pub share: Option<f64>,
    /// Oldest first; none where nothing was measured.
    pub points: Vec<Option<f64>>,
}

impl Overview {
    /// Of a source that has nothing but these.
    pub(crate) fn of_info(health: Result<(), String>, info: &str) -> Overview {
        Overview {
            troubles: health.err().into_iter().map(|what| Trouble { what, remedy: String::new() }).collect(),
            rows: pairs(info).map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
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

pub(super) fn html(overview: &Overview) -> String {
    let Overview { title, about, troubles, nodes, cards, rows } = overview;
    let mut out = String::from(HEAD);
    let _ = write!(out, "<h1>ringkv {}</h1><p class=\"dim\">{}</p>", escape(title), escape(about));
    if troubles.is_empty() {
        out.push_str("<p class=\"good\">Healthy. Nothing to do</p>");
    }
    for Trouble { what, remedy } in troubles {
        let _ = write!(out, "<div class=\"wrong\"><strong class=\"bad\">{}</strong><p>{}</p></div>", escape(what), escape(remedy));
    }
    if !nodes.is_empty() {
        out.push_str("<h2>Nodes</h2><table><tr><th>node<th>address<th>state");
        for NodeRow { name, address, state, is_well } in nodes {
            let class = if *is_well { "good" } else { "bad" };
            let _ = write!(out, "<tr><td>{}<td>{}<td class=\"{class}\">{}", escape(name), escape(address), escape(state));
        }
        out.push_str("</table>");
    }
    if !cards.is_empty() {
        out.push_str("<h2>The last 15 minutes</h2><div class=\"cards\">");
        cards.iter().for_each(|card| put_card(&mut out, card));
        out.push_str("</div>");
    }
    if !rows.is_empty() {
        out.push_str("<h2>What it holds</h2><table>");
        for (name, value) in rows {
            let _ = write!(out, "<tr><td>{}<td>{}", escape(name), escape(value));
        }
        out.push_str("</table>");
    }
    out.push_str(
        "<p class=\"dim\">All figures: <a href=\"/info\">as text</a>, <a href=\"/info?json\">as JSON</a>, \
         <a href=\"/metrics\">for Prometheus</a>; <a href=\"/health\">health</a></html>\n",
    );
    out
}

/// Size of a drawing, which is stretched to its card.
const WIDTH: f64 = 300.0;
const HEIGHT: f64 = 48.0;

fn put_card(out: &mut String, card: &Card) {
    let Card { name, value, note, share, points } = card;
    let _ = write!(out, "<div class=\"card\">{}<b>{}</b><span class=\"dim\">{}</span>", escape(name), escape(value), escape(note));
    if let Some(share) = share {
        let _ = write!(out, "<meter min=\"0\" max=\"1\" low=\"0.8\" high=\"0.9\" optimum=\"0\" value=\"{share:.3}\"></meter>");
    }
    let highest = points.iter().flatten().copied().fold(0.0, f64::max);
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
    out.push_str("</svg></div>");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_shows_every_figure_and_runs_nothing_it_is_told() {
        let page = html(&Overview::of_info(Err("<script>".to_owned()), "keys:12\n<b>:&\n"));
        assert!(page.contains("<tr><td>keys<td>12") && page.contains("&lt;script&gt;") && page.contains("<td>&lt;b&gt;<td>&amp;"));
        assert!(!page.contains("<script>") && html(&Overview::of_info(Ok(()), "")).contains("Healthy"));
    }

    #[test]
    fn who_is_gone_is_named_and_lines_have_gaps() {
        let node = NodeRow { name: "2".into(), address: "10.0.0.2:7400".into(), state: "dead".into(), is_well: false };
        let card = Card { name: "requests", points: vec![Some(1.0), Some(2.0), None, Some(4.0)], ..Card::default() };
        let page = html(&Overview { nodes: vec![node], cards: vec![card], ..Overview::default() });
        assert!(page.contains("10.0.0.2:7400<td class=\"bad\">dead"));
        assert_eq!(page.matches("<polyline").count(), 2);
        assert!(page.contains("0.0,35.0 100.0,24.0 ") && page.contains("300.0,2.0 "), "{page}");
    }
}
