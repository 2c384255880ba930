//! Checks in headless Chromium, if installed, that the page draws every plot and makes no requests.

use std::collections::HashSet;
use std::io::ErrorKind;
use std::net::TcpListener;
use std::process::{Command, Output};

use super::*;
use crate::findings::tests::sample;

/// Common names of the Chromium executable.
const NAMES: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];

/// Flags for a headless run without background network traffic.
const QUIET: [&str; 9] = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-first-run",
    // Sends the JavaScript console to stderr.
    "--enable-logging=stderr",
    "--dump-dom",
];

/// Loads `page`. Stdout has the DOM after scripts have run, and stderr the console messages.
fn browse(name: &str, page: &str) -> Output {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("page.html");
    std::fs::write(&path, page).unwrap();
    let output = Command::new(name)
        .args(QUIET)
        .arg(format!("--user-data-dir={}", home.path().display()))
        .arg(format!("file://{}", path.display()))
        .output();
    output.unwrap()
}

/// The name of an installed browser. Skips the test and returns `None` if there is none.
fn find_browser() -> Option<&'static str> {
    let starts = |name: &&str| {
        let version = Command::new(name).arg("--version").output();
        version.is_ok_and(|version| version.status.success())
    };
    let found = NAMES.into_iter().find(starts);
    if found.is_none() {
        ringwood_testing::skip(format!("needs one of {NAMES:?}"));
    }
    found
}

#[test]
fn each_curve_of_a_plot_has_its_own_look() {
    let Some(name) = find_browser() else {
        return;
    };
    let mut findings = sample("log-0");
    let run = crate::delivery::tests::subscribed(7, 0);
    let saved = serde_json::to_string(&run).unwrap();
    findings.add(Document::read(&saved).unwrap().remove(0));
    let drawn = browse(name, &Html(&findings).to_string()).stdout;
    let drawn = String::from_utf8_lossy(&drawn);

    let legend = drawn.split("<table class=\"u-legend").nth(1).unwrap();
    let (legend, _) = legend.split_once("</table>").unwrap();
    assert!(legend.contains(">floor<") && legend.contains(", delivery<"), "{legend}");
    let mut looks = HashSet::new();
    for entry in legend.split("class=\"u-marker\"").skip(1) {
        let (look, _) = entry.split_once('>').unwrap();
        assert!(looks.insert(look), "an earlier curve looks like {entry}");
    }
}

#[test]
fn a_browser_draws_every_plot_and_fetches_nothing() {
    let Some(name) = find_browser() else {
        return;
    };
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = server.local_addr().unwrap();
    let hostile = format!(
        "</script><img src='http://{address}/'><script>fetch('http://{address}/')</script>"
    );
    let page = Html(&sample(&hostile)).to_string();
    let plot_count = page.matches("<figure class=\"plot\">").count();

    let Output { stdout, stderr, .. } = browse(name, &page);
    let (drawn, console) = (String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
    assert!(!console.contains("CONSOLE"), "{console}");
    assert_eq!(drawn.matches("<canvas").count(), plot_count, "{console}");
    assert!(!drawn.contains("<img"), "a name became an element");
    assert!(!drawn.contains("<details open"), "the script did not collapse the tables");
    server.set_nonblocking(true).unwrap();
    let request = server.accept().map_err(|error| error.kind());
    assert_eq!(request.map(|(_, from)| from), Err(ErrorKind::WouldBlock));
}
