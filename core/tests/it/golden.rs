//! Golden files detect accidental format changes, which would make existing data unreadable.
//!
//! After an intended change, regenerate them and review the diff:
//! `RINGWOOD_GOLDEN=rewrite cargo test -p ringwood-core --test it golden`.

use std::path::PathBuf;

/// Asserts that the golden file `name` equals `now`, and returns it. Rewrite mode updates it first.
pub(crate) fn golden(name: &str, now: &str) -> String {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let path = folder.join(name);
    if std::env::var("RINGWOOD_GOLDEN").is_ok_and(|mode| mode == "rewrite") {
        std::fs::write(&path, now).expect("the folder is there");
    }
    let golden = std::fs::read_to_string(&path).expect("every format has a golden file");
    assert!(golden == now, "{name} is not what it was, but\n{now}");
    golden
}
