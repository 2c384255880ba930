//! Runs the examples of docs/use/getting-started.md, on other ports.

use std::fs;
use std::path::Path;
use std::process::Command;

use ringwood_testing::http::get;
use ringwood_testing::{Served, command, current, next_line, reserve_ports, succeed, tempdir};

use super::python::has_clients;

const GUIDE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/use/getting-started.md");

/// The guide, with free ports in place of its own.
fn read_guide() -> String {
    let mut ports = Vec::new();
    for first in [7401_u16, 9092, 9401] {
        let free: u16 = reserve_ports().parse().unwrap();
        ports.extend((0..4).map(|at| ((first + at).to_string(), (free + at).to_string())));
    }
    let guide = fs::read_to_string(GUIDE).unwrap();
    let guide = guide.replace("ringwood dev --dir", "ringwood dev --shards 1 --port 7401 --dir");
    let mut changed = String::new();
    for word in guide.split_inclusive(|it: char| !it.is_ascii_digit()) {
        let number = word.trim_end_matches(|it: char| !it.is_ascii_digit());
        match ports.iter().find(|(shown, _)| shown == number) {
            Some((_, free)) => changed.push_str(&word.replace(number, free)),
            None => changed.push_str(word),
        }
    }
    changed
}

/// The contents of the code blocks in one language.
fn blocks<'a>(guide: &'a str, language: &'a str) -> impl Iterator<Item = &'a str> {
    let all = guide.split("```").skip(1).step_by(2);
    all.filter_map(move |it| it.strip_prefix(language)?.strip_prefix('\n'))
}

fn shell(line: &str, home: &Path, endpoints: &str) -> Command {
    let binaries = Path::new(current()).parent().unwrap();
    let path = format!("{}:{}", binaries.display(), std::env::var("PATH").unwrap());
    let mut shell = command("sh", "-c");
    shell.arg(line).current_dir(home).env("PATH", path).env("RINGWOOD_ENDPOINTS", endpoints);
    shell
}

/// The shown lines must be printed in their order. `...` stands for the rest of a line, or for any lines.
#[track_caller]
fn check_output(printed: &str, shown: &str) {
    let mut lines = printed.lines();
    for expected in shown.lines().filter(|it| *it != "...") {
        let is_found = match expected.strip_suffix("...") {
            Some(start) => lines.any(|it| it.starts_with(start)),
            None => lines.any(|it| it == expected),
        };
        assert!(is_found, "{expected:?} is missing from:\n{printed}");
    }
}

#[test]
fn the_examples_of_getting_started_print_what_it_shows() {
    if !has_clients() {
        return;
    }
    let home = tempdir();
    let guide = read_guide();
    for program in blocks(&guide, "python") {
        let name = program.lines().next().unwrap().strip_prefix("# ").unwrap();
        fs::write(home.path().join(name), program).unwrap();
    }
    let (_, rest) = guide.split_once("\nready ").unwrap();
    let (endpoints, _) = rest.split_once('\n').unwrap();

    // Closing a server's stdout would end it.
    let mut servers = Vec::new();
    let steps = blocks(&guide, "console").flat_map(|it| it.split("$ ").skip(1));
    for step in steps {
        let (line, shown) = step.split_once('\n').unwrap();
        if line.starts_with("ringwood dev") || line.ends_with('&') {
            let line = format!("exec {}", line.trim_end_matches('&'));
            let (served, mut stdout) = Served::spawn(&mut shell(&line, home.path(), endpoints));
            check_output(&next_line(&mut stdout), shown);
            servers.push((served, stdout));
        } else {
            // A busy machine needs longer than the default.
            let line = line.replace("ringwood ", "ringwood --timeout 120s ");
            let line = line.replace("--timeout 120s init", "init");
            check_output(&succeed(&mut shell(&line, home.path(), endpoints), ""), shown);
        }
    }
    assert_eq!(servers.len(), 2, "the guide starts a cluster and a further node");

    let (_, link) = guide.split_once("<http://").unwrap();
    let (console, _) = link.split_once('/').unwrap();
    assert_eq!(get(console, "/").0, 200);
    for (served, _stdout) in servers.into_iter().rev() {
        served.end();
    }
}
