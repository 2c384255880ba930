//! Golden files detect accidental format changes, which would make existing data unreadable.
//!
//! After an intended change, regenerate them and review the diff:
//! `RINGWOOD_REWRITE=1 cargo test --workspace --test it golden`.

use std::path::PathBuf;

/// Asserts that the golden file `name` equals `actual`, and returns it.
pub(crate) fn golden(name: &str, actual: &str) -> String {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let path = folder.join(name);
    if std::env::var_os("RINGWOOD_REWRITE").is_some() {
        std::fs::write(&path, actual).expect("the golden file is writable");
    }
    let golden = std::fs::read_to_string(&path).expect("every format has a golden file");
    assert!(golden == actual, "{name} has changed (RINGWOOD_REWRITE=1 updates it):\n{actual}");
    golden
}
