//! Modules import only from lower layers, so there is no import cycle between them.

use std::fs;
use std::path::{Path, PathBuf};

/// Each list has the top layer first. The modules of one layer do not import each other.
const CORE: &[&str] = &[
    "sim",
    "compaction pack router shared",
    "catalog client shard",
    "archive",
    "clocks fitness",
    "raft",
    "gossip lease log topology",
    "frame placement",
    "limits",
    "bugs fair_queue id id_map IdMap InlineVec",
];
const NET: &[&str] = &[
    "node",
    "control",
    "archive",
    "shards",
    "event_loop",
    "failure gossip",
    "config",
    "client disk transport",
    "security",
    "notices pipe text",
    "threading",
    "memory ring",
    "clock",
];
const KAFKA: &[&str] = &[
    "server",
    "api",
    "coordinator",
    "cluster",
    "security",
    "metrics",
    "budget topic",
    "options port server_log wire",
    // The crate root's helpers and constants.
    "Counted lock APPEND_TIMEOUT CATALOG_TIMEOUT CONNECTION_COUNT_MAX RETRY_PAUSE THREAD_NAME",
];
const BENCH: &[&str] = &[
    "html",
    "findings",
    "difference",
    "load",
    "annotated",
    "levers objective",
    "repeats sweep",
    "readers runs text",
    "delivery kafka",
    "fake report",
    "target",
    "failover",
    "workload",
    "causes control floor_report in_flight",
    "breakdown comparison floor gossip hiccups relay tally witness",
    "intervals ledger writer",
    "environment histogram offer payload reading rounding schedule stamp wait",
];
const OPS: &[&str] = &["backup offline transfer web", "local records remote", "cli"];

/// The shard's components, and exactly those that each one uses.
const COMPONENTS: [(&str, &str); 9] = [
    ("common", ""),
    ("replicas", "common"),
    ("peers", "common replicas"),
    ("reader", "common replicas"),
    ("storage", "common replicas reader"),
    ("requests", "common replicas reader storage"),
    ("transfer", "common replicas peers reader storage"),
    ("repair", "common replicas peers reader storage transfer"),
    ("replication", "common replicas peers reader storage transfer repair"),
];

fn path(relative: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(relative)
}

fn files(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|it| files(&it.unwrap().path())).collect(),
        Err(_) => vec![path.to_owned()],
    }
}

/// A file without its comments and its test module.
fn product_code(source: &str) -> String {
    let product = source.split("\nmod tests {").next().unwrap();
    let lines = product.lines();
    lines.flat_map(|line| [line.split("//").next().unwrap(), "\n"]).collect()
}

/// The root-level names that a file uses. The file's module is `depth` levels below the crate root.
fn imports(source: &str, depth: usize) -> Vec<String> {
    let code = product_code(source).replace(&"super::".repeat(depth), "crate::");
    let mut names = Vec::new();
    for path in code.split("crate::").skip(1) {
        // In `{a::{b, c}, d}`, the names are `a` and `d`.
        let mut starts = vec![0];
        let mut nesting = 0;
        for (at, char) in path.char_indices() {
            nesting += i32::from(char == '{') - i32::from(char == '}');
            match (nesting, char) {
                (..=0, _) => break,
                (1, '{' | ',') => starts.push(at + 1),
                _ => {}
            }
        }
        let is_end = |char: char| !char.is_alphanumeric() && char != '_';
        let name = |at: usize| path[at..].trim_start().split(is_end).next().unwrap();
        names.extend(starts.into_iter().map(name).map(str::to_owned));
    }
    names.retain(|name| !name.is_empty());
    names
}

/// Describes each use that does not lead to a lower layer. Test files may use anything.
fn violations(root: &Path, layers: &[&str]) -> Vec<String> {
    let layer = |name: &str| layers.iter().position(|layer| layer.split(' ').any(|it| it == name));
    let mut found = Vec::new();
    for file in files(root) {
        let name = file.strip_prefix(root).unwrap().to_str().unwrap();
        let parts = name.trim_end_matches(".rs").split('/');
        let parts: Vec<&str> = parts.filter(|part| *part != "mod").collect();
        if !name.ends_with(".rs") || parts == ["lib"] || parts.contains(&"tests") {
            continue;
        }
        let (module, source) = (parts[0], fs::read_to_string(&file).unwrap());
        let own = layer(module).unwrap_or_else(|| panic!("{module} has no layer"));
        for used in imports(&source, parts.len()) {
            if used != module && layer(&used).is_none_or(|it| it <= own) {
                found.push(format!("{name} uses {used}, which is in no lower layer"));
            }
        }
    }
    found
}

#[test]
fn modules_import_only_from_lower_layers() {
    let mut found = Vec::new();
    for (root, layers) in [
        ("src", CORE),
        ("../net/src", NET),
        ("../net/kafka/src", KAFKA),
        ("../bench/src", BENCH),
        ("../ops/lib/src", OPS),
    ] {
        let lines = violations(&path(root), layers).into_iter();
        found.extend(lines.map(|line| format!("{root}/{line}")));
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// A method needs no import, so one that is added from another folder would escape the check of the layers.
#[test]
fn only_its_own_folder_extends_a_component_of_the_listener() {
    let root = path("../net/kafka/src");
    let owners = [
        ("Broker", "server"),
        ("Common", "server"),
        ("Coordinator", "coordinator"),
        ("Cluster", "cluster"),
        ("Gate", "security"),
        ("User", "security"),
        ("Budget", "budget"),
    ];
    for file in files(&root) {
        let source = fs::read_to_string(&file).unwrap();
        for (name, folder) in owners {
            let is_foreign = !file.starts_with(root.join(folder));
            let extends = source.contains(&format!("impl {name} {{"));
            assert!(!(is_foreign && extends), "{} extends {name}", file.display());
        }
    }
}

#[test]
fn every_form_of_import_is_found() {
    let source = "use crate::a::X; // crate::comment
use crate::{b::{Y, Z},
    c};
use super::sibling;
fn f() { super::super::d::g() }
mod tests { use crate::test_only; }";
    assert_eq!(imports(source, 2), ["a", "b", "c", "d"]);
}

#[test]
fn shard_components_use_only_their_dependencies() {
    for (component, allowed) in COMPONENTS {
        let files = files(&path("src/shard").join(component));
        let source: String = files.iter().map(|it| fs::read_to_string(it).unwrap()).collect();
        assert!(!source.contains("impl Shard"), "{component} extends Shard");
        for (other, _) in COMPONENTS.iter().filter(|(other, _)| *other != component) {
            let is_used = source.contains(&format!("::{other}::"));
            let is_allowed = allowed.split(' ').any(|name| name == *other);
            assert_eq!(is_used, is_allowed, "{component} uses {other}");
        }
    }
}
