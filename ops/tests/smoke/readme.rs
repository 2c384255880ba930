//! The README's first steps.

use std::fs::{self, File};
use std::io::BufReader;
use std::process::Stdio;

use ringwood_bench::environment::IS_DEBUG_BUILD;
use ringwood_testing::{Served, command, current, next_line, succeed, tempdir};

#[test]
fn the_commands_print_what_the_readme_shows_and_a_debug_build_says_so() {
    let home = tempdir();
    let log = home.path().join("log");
    let mut dev = command(current(), "dev --port 0 --shards 1 --dir data");
    let dev = dev.current_dir(&home).stderr(File::create(&log).unwrap());
    let mut dev = Served(dev.stdout(Stdio::piped()).spawn().unwrap());
    let ready = next_line(&mut BufReader::new(dev.0.stdout.take().unwrap()));

    let readme = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../README.md")).unwrap();
    let (_, rest) = readme.split_once("```console\n$ ").unwrap();
    let (session, _) = rest.split_once("```").unwrap();
    for step in session.split("$ ") {
        let (line, expected) = step.split_once('\n').unwrap();
        let mut shell = command("sh", "-c");
        shell.arg(line.replace("target/debug/ringwood", "\"$0\" --timeout 60s")).arg(current());
        shell.env("RINGWOOD_ENDPOINTS", ready.strip_prefix("ready ").unwrap());
        // A busy machine can need several elections.
        let parts = |text: &str| {
            Vec::from_iter(text.split(", ").filter(|it| !it.starts_with("term ")).map(String::from))
        };
        assert_eq!(parts(&succeed(&mut shell, "")), parts(expected), "{line}");
    }
    dev.end();
    let log = fs::read_to_string(log).unwrap();
    assert_eq!(log.contains("not for measuring"), IS_DEBUG_BUILD, "{log}");
}
