//! Checks and repairs the lists that say where the parts of segments are: tables, maps and the headers of packs.

use ringwood_core::log::offline::End;
use ringwood_core::shared::Covered;
use ringwood_net::disk::{self, DiskError, PackIndex, SharedReader, shared_path};

use super::Directory;
use super::damage::Damage;
use super::log::Log;

fn covered(logs: &[Log]) -> Covered {
    let covered = logs.iter().flat_map(|log| {
        let expected = log.expected();
        log.segments.iter().filter_map(move |it| match it.end {
            End::Sealed(size) | End::Grows(size) if expected.binary_search(&it.number).is_ok() => {
                Some(((log.group, it.number), size))
            }
            _ => None,
        })
    });
    covered.collect()
}

/// Returns damage and notes.
pub fn check(directory: &Directory, logs: &[Log]) -> Result<(Vec<Damage>, Vec<String>), DiskError> {
    let reader = SharedReader(directory.path.clone());
    let (mut bad, mut notes) = (Vec::new(), Vec::new());
    for (name, has_copy) in reader.open()?.check(&reader, &covered(logs))?.lists {
        let name = shared_path(name);
        match has_copy {
            true => notes.push(format!("{name}: one copy is damaged; the other is sufficient")),
            false => bad.push(Damage::at(name, 0, 0, "the list of spans is missing or damaged")),
        }
    }
    for name in PackIndex::load(&directory.path).iter().flat_map(PackIndex::damaged) {
        notes.push(format!("{name}: a copy of its header is damaged"));
    }
    Ok((bad, notes))
}

/// Rewrites the damaged tables and maps. `is_verified` means that all segments are intact.
pub fn repair(writer: &disk::Directory, logs: &[Log], is_verified: bool) -> Result<(), DiskError> {
    let (shared, covered) = (SharedReader(writer.path().into()).open()?, covered(logs));
    shared.repair(&mut writer.shared(), &covered, false)?;
    shared.repair(&mut writer.shared(), &covered, is_verified).map(drop)
}
