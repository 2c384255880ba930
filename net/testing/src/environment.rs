//! What a test gets from the build and from environment variables.

use std::path::PathBuf;
use std::sync::LazyLock;

use tempfile::TempDir;

/// The folder of the build profile, such as `target/debug`. Tests run from `build/PACKAGE/HASH/out` below it.
fn profile_dir() -> PathBuf {
    let test = std::env::current_exe().unwrap();
    let build = test.ancestors().nth(4).filter(|it| it.ends_with("build"));
    build.and_then(|it| it.parent()).expect("Cargo's layout of the build folder").into()
}

/// The binary under test. Cargo builds it only for the tests of `ops`.
pub fn current() -> &'static str {
    static PATH: LazyLock<String> = LazyLock::new(|| {
        std::env::var("CARGO_BIN_EXE_ringwood")
            .unwrap_or_else(|_| profile_dir().join("ringwood").display().to_string())
    });
    &PATH
}

/// A directory on the build's disk. /tmp may be a tmpfs, which a node refuses.
///
/// Every test that runs a node calls this, so it also starts the test's time limit.
pub fn tempdir() -> TempDir {
    crate::watchdog::watch();
    let parent = profile_dir().with_file_name("tmp");
    std::fs::create_dir_all(&parent).unwrap();
    tempfile::tempdir_in(parent).unwrap()
}

/// A test's size, which `.ci/soak` raises through the environment.
pub fn setting(name: &str, default: usize) -> usize {
    std::env::var(name)
        .map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} is not a number")))
}
