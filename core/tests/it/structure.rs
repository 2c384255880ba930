//! Modules import only from lower layers, so there is no import cycle between them.

use std::fs;
use std::path::{Path, PathBuf};

/// Each list has the top layer first. The modules of one layer do not import each other.
const CORE: &[&str] = &[
    "sim",
    "compaction pack router",
    "catalog client shard",
    "raft",
    "gossip lease log topology",
    "frame placement",
    "limits",
    "bugs id id_map IdMap InlineVec",
];
const NET: &[&str] = &[
    "node",
    "control",
    "shards",
    "event_loop",
    "failure gossip",
    "config",
    "client disk transport",
    "security",
    "notices text threading",
    "ring",
    "clock skip",
];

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

/// The root-level names that a file uses, outside comments and its test module. The file's module is
/// `depth` levels below the crate root.
fn imports(source: &str, depth: usize) -> Vec<String> {
    let product = source.split("\nmod tests {").next().unwrap();
    let code: String = product
        .lines()
        .flat_map(|line| [line.split("//").next().unwrap(), " "])
        .collect();
    let code = code.replace(&"super::".repeat(depth), "crate::");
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

/// Describes each import that does not lead to a lower layer. Test files may import anything.
fn violations(root: &Path, layers: &[&str]) -> Vec<String> {
    let layer = |name: &str| {
        layers
            .iter()
            .position(|layer| layer.split(' ').any(|it| it == name))
    };
    let mut found = Vec::new();
    for file in files(root) {
        let name = file.strip_prefix(root).unwrap().to_str().unwrap();
        let parts = name.trim_end_matches(".rs").split('/');
        let parts: Vec<&str> = parts.filter(|part| *part != "mod").collect();
        if !name.ends_with(".rs") || parts == ["lib"] || parts.contains(&"tests") {
            continue;
        }
        let own = layer(parts[0]).unwrap_or_else(|| panic!("{} has no layer", parts[0]));
        for used in imports(&fs::read_to_string(&file).unwrap(), parts.len()) {
            if used != parts[0] && layer(&used).is_none_or(|it| it <= own) {
                found.push(format!("{name} imports {used}, which is in no lower layer"));
            }
        }
    }
    found
}

#[test]
fn modules_import_only_from_lower_layers() {
    for (root, layers) in [("src", CORE), ("../net/src", NET)] {
        let found = violations(&path(root), layers);
        assert!(found.is_empty(), "in {root}:\n{}", found.join("\n"));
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
