//! Repairs `node.toml` and its copy from each other.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use super::{ConfigError, IDENTITY_COPY_FILE, IDENTITY_FILE, Identity, write_durably};
use crate::text::narrow;

/// Maximum differing bytes for which two corrupt copies are merged.
const MERGED_COUNT_MAX: usize = 8;

/// Keeps an invalid `node.toml` that was replaced, in case it was an edit after all.
const REJECTED_FILE: &str = "node.toml.rejected";

/// Rewrites whichever identity file is invalid or outdated, and returns a notice if it did. Changed
/// addresses in `node.toml` are accepted and listed in the notice, because only the operator can
/// distinguish an edit from corruption.
///
/// # Errors
/// If neither file is usable, an edit made `node.toml` invalid, or I/O fails.
pub fn restore(dir: &Path) -> Result<Option<String>, ConfigError> {
    restore_with(dir, replace_durably)
}

/// As [`restore`], with this function for each write.
pub(crate) fn restore_with(
    dir: &Path,
    write: fn(&Path, &str, &[u8]) -> std::io::Result<()>,
) -> Result<Option<String>, ConfigError> {
    let io = |error| ConfigError::Io { path: dir.to_owned(), error };
    let own = match Identity::read_file(dir, IDENTITY_FILE) {
        Ok(own) => own,
        Err(error) => {
            let Some(text) = recover_text(dir) else {
                return Err(error);
            };
            let rejected = narrow(fs::read(dir.join(IDENTITY_FILE)).unwrap_or_default());
            let error = with_changed_lines(error, dir, &rejected, &text);
            if is_edit(&rejected, &text) {
                return Err(error);
            }
            let mut notice = match error {
                ConfigError::NotInitialised { .. } => "node.toml was missing".to_owned(),
                error => error.to_string(),
            };
            notice += "; restored from node.toml.copy";
            if !rejected.is_empty() {
                write(dir, REJECTED_FILE, &rejected).map_err(io)?;
                notice += &format!(", and the invalid file saved as {REJECTED_FILE}");
            }
            for name in [IDENTITY_COPY_FILE, IDENTITY_FILE] {
                write(dir, name, &text).map_err(io)?;
            }
            return Ok(Some(notice));
        }
    };
    let saved = fs::read(dir.join(IDENTITY_FILE)).map_err(io)?;
    // An editor may have saved it as UTF-16, which earlier releases cannot read.
    let text = narrow(saved.clone());
    if text != saved {
        write(dir, IDENTITY_FILE, &text).map_err(io)?;
    }
    if fs::read(dir.join(IDENTITY_COPY_FILE)).is_ok_and(|copy| copy == text) {
        return Ok(None);
    }
    let copy = Identity::read_file(dir, IDENTITY_COPY_FILE);
    let moved = copy.map(|copy| own.moved_since(&copy));
    if matches!(moved, Ok(None)) {
        return Err(ConfigError::Damaged {
            path: dir.join(IDENTITY_FILE),
            why: "node.toml.copy belongs to another directory; restore this directory's original file".into(),
        });
    }
    write(dir, IDENTITY_COPY_FILE, &text).map_err(io)?;
    Ok(Some(match moved {
        Ok(Some(moved)) => {
            format!("node.toml changed ({moved}); updated node.toml.copy")
        }
        _ => "node.toml.copy was damaged or missing; restored from node.toml".into(),
    }))
}

/// Whether a person made `valid` into `rejected`. A disk overwrites or truncates; it does not insert
/// or delete text and leave most lines intact.
fn is_edit(rejected: &[u8], valid: &[u8]) -> bool {
    let (Ok(rejected), Ok(valid)) = (str::from_utf8(rejected), str::from_utf8(valid)) else {
        return false;
    };
    let is_intact = |line: &&str| !line.is_empty() && rejected.contains(line);
    rejected.len() != valid.len()
        && !valid.starts_with(rejected)
        && !rejected.contains('\0')
        && 2 * valid.lines().filter(is_intact).count() > valid.lines().count()
}

/// Adds the first changed lines to an error that does not name a line yet.
fn with_changed_lines(
    error: ConfigError,
    dir: &Path,
    rejected: &[u8],
    valid: &[u8],
) -> ConfigError {
    let why = match error {
        ConfigError::Damaged { why, .. } if !why.starts_with("line ") => why,
        ConfigError::Damaged { .. }
        | ConfigError::Io { .. }
        | ConfigError::NotInitialised { .. } => return error,
        invalid => invalid.to_string(),
    };
    let (rejected, valid) = (String::from_utf8_lossy(rejected), String::from_utf8_lossy(valid));
    let is_new = |line: &str| !line.starts_with('#') && valid.lines().all(|old| old != line);
    let changed = rejected.lines().zip(1..).filter(|(line, _)| is_new(line));
    let changed: Vec<String> =
        changed.take(8).map(|(_, number)| format!("line {number}")).collect();
    ConfigError::Damaged {
        path: dir.join(IDENTITY_FILE),
        why: if changed.is_empty() {
            why
        } else {
            format!("{why} (changed: {})", changed.join(", "))
        },
    }
}

/// Recovers the text of a corrupt `node.toml` from its copy. Both may be corrupt at different
/// bytes, so this tries each combination. Addresses have no checksum and come last in the file;
/// those in `node.toml` are preferred.
pub(super) fn recover_text(dir: &Path) -> Option<Vec<u8>> {
    let is_valid = |text: &Vec<u8>| Identity::check(dir, text.clone()).is_ok();
    let copy = fs::read(dir.join(IDENTITY_COPY_FILE)).ok()?;
    let own = fs::read(dir.join(IDENTITY_FILE)).unwrap_or_default();
    let differing: Vec<usize> = match own.len() == copy.len() {
        true => (0..own.len()).filter(|at| own[*at] != copy[*at]).collect(),
        false => Vec::new(),
    };
    if !(1..=MERGED_COUNT_MAX).contains(&differing.len()) {
        return Some(copy).filter(is_valid);
    }
    // Each bit of `merge` selects the source of one differing byte.
    let mut merged = (0..1_usize << differing.len()).map(|merge| {
        let mut text = own.clone();
        for (bit, at) in differing.iter().enumerate() {
            if merge >> bit & 1 == 1 {
                text[*at] = copy[*at];
            }
        }
        text
    });
    merged.find(is_valid)
}

pub(crate) fn replace_durably(dir: &Path, name: &str, bytes: &[u8]) -> std::io::Result<()> {
    // A killed process may have left this file.
    match fs::remove_file(dir.join(format!("{name}.new"))) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    write_durably(dir, name, bytes)
}

impl Identity {
    /// Describes the address changes since `earlier`; `None` if that is a different identity.
    fn moved_since(&self, earlier: &Self) -> Option<String> {
        let who = |identity: &Self| (identity.cluster, identity.node, identity.incarnation);
        if who(self) != who(earlier) {
            return None;
        }
        let pairs = self.voters.iter().zip(&earlier.voters);
        let moved = pairs.filter(|(now, before)| now.address != before.address);
        let moved = moved.map(|(now, before)| {
            format!("{} is at {}, was at {}", now.name, now.address, before.address)
        });
        let moved: Vec<String> = moved.collect();
        Some(match moved.is_empty() {
            true => "comments only".into(),
            false => moved.join(", "),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::layout;
    use crate::config::{IdentityFile, init};

    #[test]
    fn either_identity_file_restores_the_other() {
        let dir = tempfile::tempdir().expect("a directory");
        let home = dir.path().join("n");
        init(&home, &layout()).expect("a new directory");
        let identity = Identity::read(&home).expect("just written");
        let whole = fs::read(home.join(IDENTITY_FILE)).expect("it is there");
        assert_eq!(restore(&home).expect("both files are valid"), None);
        let names = [IDENTITY_FILE, IDENTITY_COPY_FILE];
        for (name, at) in names.iter().flat_map(|name| (0..whole.len()).map(move |at| (name, at))) {
            let mut damaged = whole.clone();
            damaged[at] ^= 0x10;
            // A flipped byte in an address is indistinguishable from an edit.
            let is_edit = *name == IDENTITY_FILE && {
                let text = String::from_utf8_lossy(&damaged);
                let file: Result<IdentityFile, _> = toml::from_str(&text);
                file.is_ok_and(|file| file.voters != layout().voters)
            };
            if is_edit {
                continue;
            }
            fs::write(home.join(name), &damaged).expect("writable");
            assert_eq!(Identity::read(&home).expect("the other file is valid"), identity);
            assert!(restore(&home).expect("the other file is valid").is_some());
            let [first, second] = names.map(|name| fs::read(home.join(name)).expect("there"));
            assert!(first == second, "{name} {at}");
            assert_eq!(Identity::read(&home).expect("sound"), identity);
            for name in names {
                fs::write(home.join(name), &whole).expect("writable");
            }
        }
        for name in names {
            fs::remove_file(home.join(name)).expect("it is there");
            assert_eq!(Identity::read(&home).expect("the other file is valid"), identity);
            let notice = restore(&home).expect("the other file is valid").expect("a notice");
            assert!(notice.starts_with(name) && notice.contains("missing"), "{notice}");
        }
        // Both files are valid but come from different directories.
        let other = dir.path().join("other");
        init(&other, &layout()).expect("a new directory");
        fs::copy(other.join(IDENTITY_FILE), home.join(IDENTITY_FILE)).expect("it is there");
        let error = restore(&home).expect_err("two valid files cannot be reconciled").to_string();
        assert!(error.contains("belongs to another directory"), "{error}");
        // Files corrupt at different bytes are merged.
        for name in names {
            fs::write(home.join(name), &whole).expect("writable");
        }
        let field = |name: &str| whole.windows(name.len()).position(|at| at == name.as_bytes());
        let [one, two] = ["incarnation", "sum"].map(|name| field(name).expect("a field") + 16);
        for (name, at) in names.iter().zip([one, two]) {
            let mut damaged = whole.clone();
            damaged[at] ^= 1;
            fs::write(home.join(name), &damaged).expect("writable");
            assert!(Identity::read_file(&home, name).is_err(), "{name}");
        }
        assert_eq!(Identity::read(&home).expect("the two files can be merged"), identity);
        assert!(restore(&home).expect("the two files can be merged").is_some());
        assert_eq!(
            names.map(|name| fs::read(home.join(name)).expect("there")),
            [(); 2].map(|()| whole.clone())
        );
        // An address that differs only in the copy is ignored.
        let mut damaged = whole.clone();
        damaged[one] ^= 1;
        fs::write(home.join(names[0]), &damaged).expect("writable");
        let moved = String::from_utf8_lossy(&whole).replace(":7402", ":7403");
        fs::write(home.join(names[1]), moved).expect("writable");
        assert_eq!(Identity::read(&home).expect("the two files can be merged"), identity);
        for name in names {
            fs::write(home.join(name), "format = 1").expect("writable");
        }
        assert!(matches!(restore(&home), Err(ConfigError::Damaged { .. })));
    }
}
