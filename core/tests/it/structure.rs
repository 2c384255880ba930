//! Modules import only from lower layers, so there is no import cycle between them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Each list has the top layer first. The modules of one layer do not import each other.
const CORE: &[&str] = &[
    "sim",
    "compaction pack router",
    "catalog client shard",
    "archive",
    "clocks",
    "raft",
    "gossip lease log topology",
    "frame placement",
    "limits",
    "bugs id id_map IdMap InlineVec",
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
    "notices pipe text threading",
    "ring",
    "clock",
];
const KAFKA: &[&str] = &[
    "threads",
    "connection",
    "requests route throttle",
    "dispatch",
    "offsets_topic",
    "login metadata replicas topics users",
    "configs",
    "group",
    "produce",
    "offsets",
    "fetch",
    "leaders",
    "catalog epochs racks",
    "access topic",
    "names",
    "scram settings stalls survey tails",
    "follower",
    "memory partition port wire",
    // The crate root's state and constants. A method of `Broker` belongs to the module that defines it.
    "Broker Common Counted Counters lock APPEND_TIMEOUT CATALOG_TIMEOUT CONNECTION_COUNT_MAX RETRY_PAUSE THREAD_NAME",
];
const BENCH: &[&str] = &[
    "html",
    "findings",
    "annotated difference",
    "levers objective",
    "repeats sweep",
    "readers runs text",
    "kafka",
    "fake report",
    "target",
    "failover stamp",
    "workload",
    "causes control floor_report in_flight",
    "breakdown comparison floor gossip hiccups relay tally witness",
    "intervals writer",
    "environment histogram offer payload reading rounding schedule wait",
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
    (
        "replication",
        "common replicas peers reader storage transfer repair",
    ),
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
    lines
        .flat_map(|line| [line.split("//").next().unwrap(), "\n"])
        .collect()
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

/// The Kafka listener's modules add methods to one type, and a call of those needs no import.
fn broker_blocks(code: &str) -> impl Iterator<Item = &str> {
    let blocks = code.split("\nimpl Broker {").skip(1);
    blocks.map(|block| block.split("\n}").next().unwrap())
}

fn broker_methods(source: &str) -> Vec<String> {
    let code = product_code(source).replace("async fn", "fn");
    let methods = broker_blocks(&code).flat_map(|block| block.split("pub(crate) fn ").skip(1));
    let names = methods.map(|it| it.split(['(', '<']).next().unwrap());
    names.map(str::to_owned).collect()
}

/// The names that follow `broker.`, or `self.` in a method of `Broker`, and are called.
fn broker_calls(source: &str) -> Vec<String> {
    let code = product_code(source);
    let own: String = broker_blocks(&code).collect();
    let code: String = (own.replace("self", "broker") + &code)
        .split_whitespace()
        .collect();
    let calls = code.split("broker.").skip(1);
    let names = calls.filter_map(|it| Some(it.split_once('(')?.0));
    names.map(str::to_owned).collect()
}

/// Describes each use that does not lead to a lower layer. Test files may use anything.
fn violations(root: &Path, layers: &[&str]) -> Vec<String> {
    let layer = |name: &str| {
        layers
            .iter()
            .position(|layer| layer.split(' ').any(|it| it == name))
    };
    let (mut sources, mut owners) = (Vec::new(), BTreeMap::new());
    for file in files(root) {
        let name = file.strip_prefix(root).unwrap().to_str().unwrap();
        let parts = name.trim_end_matches(".rs").split('/');
        let parts: Vec<&str> = parts.filter(|part| *part != "mod").collect();
        if !name.ends_with(".rs") || parts == ["lib"] || parts.contains(&"tests") {
            continue;
        }
        let (module, source) = (parts[0].to_owned(), fs::read_to_string(&file).unwrap());
        let methods = broker_methods(&source).into_iter();
        owners.extend(methods.map(|method| (method, module.clone())));
        sources.push((name.to_owned(), module, parts.len(), source));
    }
    let mut found = Vec::new();
    for (name, module, depth, source) in sources {
        let own = layer(&module).unwrap_or_else(|| panic!("{module} has no layer"));
        let calls = broker_calls(&source);
        let called = calls.iter().filter_map(|method| owners.get(method));
        for used in imports(&source, depth).iter().chain(called) {
            if *used != module && layer(used).is_none_or(|it| it <= own) {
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

#[test]
fn methods_of_the_broker_and_their_calls_are_found() {
    let source = "
impl Broker {
    pub(crate) async fn a<T>(&self) { self
        .b() }
    fn private(&self) {}
}
impl Other {
    pub(crate) fn c(&self) { self.d(); self.broker.e() }
}";
    assert_eq!(broker_methods(source), ["a"]);
    assert_eq!(broker_calls(source), ["b", "e"]);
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
        let source: String = files
            .iter()
            .map(|it| fs::read_to_string(it).unwrap())
            .collect();
        assert!(!source.contains("impl Shard"), "{component} extends Shard");
        for (other, _) in COMPONENTS.iter().filter(|(other, _)| *other != component) {
            let is_used = source.contains(&format!("::{other}::"));
            let is_allowed = allowed.split(' ').any(|name| name == *other);
            assert_eq!(is_used, is_allowed, "{component} uses {other}");
        }
    }
}
