//! HTML tables.

use std::fmt::{self, Display};

use super::escape::Text;
use crate::histogram::Figure;
use crate::rounding;

/// A table whose first column holds the row names.
pub(super) struct Table {
    caption: String,
    head: Vec<String>,
    rows: Vec<Row>,
}

pub(super) struct Row {
    pub(super) name: String,
    pub(super) cells: Vec<Cell>,
}

/// The content of a table cell.
pub(super) enum Cell {
    /// A figure, which is shown rounded; `None` is n/a.
    Figure(Option<f64>),
    /// A ratio, shown as `1.25x`; `None` is n/a.
    Ratio(Option<f64>),
    /// Text, which is escaped.
    Text(String),
    /// "valid", or "invalid" and why.
    Verdict(String),
    /// Markup that is not escaped, so it must be generated from numbers only.
    Markup(String),
}

impl Cell {
    pub(super) fn latency(figure: Figure) -> Self {
        Self::Markup(figure.show(rounding::figure))
    }
}

impl Table {
    pub(super) fn new<'a>(
        caption: &str,
        head: impl IntoIterator<Item = &'a str>,
        rows: impl IntoIterator<Item = Row>,
    ) -> Self {
        Self {
            caption: caption.into(),
            head: head.into_iter().map(Into::into).collect(),
            rows: rows.into_iter().collect(),
        }
    }
}

impl Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "<div class=\"wide\"><table>")?;
        writeln!(f, "<caption>{}</caption>", Text(&self.caption))?;
        write!(f, "<thead><tr>")?;
        for (at, head) in self.head.iter().enumerate() {
            // Align the heading of a text column like its cells.
            let below = self.rows.first().and_then(|row| row.cells.get(at.wrapping_sub(1)));
            let class = match below {
                Some(Cell::Text(_) | Cell::Verdict(_)) => " class=\"words\"",
                _ => "",
            };
            write!(f, "<th scope=\"col\"{class}>{}</th>", Text(head))?;
        }
        writeln!(f, "</tr></thead>\n<tbody>")?;
        for Row { name, cells } in &self.rows {
            write!(f, "<tr><th scope=\"row\">{}</th>", Text(name))?;
            cells.iter().try_for_each(|cell| write!(f, "{cell}"))?;
            writeln!(f, "</tr>")?;
        }
        writeln!(f, "</tbody></table></div>")
    }
}

impl Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Figure(Some(figure)) => write!(f, "<td>{}</td>", rounding::figure(*figure)),
            Self::Ratio(Some(ratio)) => write!(f, "<td>{ratio:.2}x</td>"),
            Self::Figure(None) | Self::Ratio(None) => write!(f, "<td>n/a</td>"),
            Self::Markup(markup) => write!(f, "<td>{markup}</td>"),
            Self::Text(words) => write!(f, "<td class=\"words\">{}</td>", Text(words)),
            Self::Verdict(verdict) => {
                let class = match verdict.starts_with("invalid") {
                    true => "words invalid",
                    false => "words",
                };
                write!(f, "<td class=\"{class}\">{}</td>", Text(verdict))
            }
        }
    }
}
