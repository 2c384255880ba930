//! The static files of the web pages, embedded in the binary.

use axum::Router;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;

/// Names and contents.
type Files = &'static [(&'static str, &'static str)];

macro_rules! files {
    ($($name:literal),*) => { &[$(($name, include_str!(concat!("assets/", $name)))),*] };
}

const COMMON: Files = files!["common.css", "common.js", "icon.svg"];
pub(super) const LIVE: Files = files![
    "live.html",
    "live.css",
    "live.js",
    "route.js",
    "format.js",
    "table.js",
    "overview.js",
    "chart.js",
    "details.js",
    "records.js",
    "record-list.js",
    "record.js",
    "reading.js",
    "notes.js",
    "value.js"
];
pub(super) const SIMULATOR: Files = files!["sim.html", "sim.css", "sim.js", "board.js"];

/// Serves the page at `/`, and its other files beside it.
pub(super) fn routes(page: Files) -> Router {
    page.iter().chain(COMMON).fold(Router::new(), |routes, &(name, text)| {
        let (path, kind) = match name.rsplit('.').next() {
            Some("html") => ("", "text/html; charset=utf-8"),
            Some("css") => (name, "text/css; charset=utf-8"),
            Some("svg") => (name, "image/svg+xml"),
            _ => (name, "text/javascript; charset=utf-8"),
        };
        routes.route(&format!("/{path}"), get(([(CONTENT_TYPE, kind)], text)))
    })
}
