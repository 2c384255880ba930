//! Reads whole logs of a cluster without writers, and checks that it has done its own work.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Mutex;

use ringwood_core::archive::OBJECT_SIZE;
use ringwood_core::client::Isolation;
use ringwood_core::topology::kept_name;
use ringwood_testing::Fleet;

use super::coverage::Reader;
use super::lock;
use super::native::Session;
use super::reference::Reference;

/// Segments, as the manual states them, each with room for one block more.
const SEGMENT_SIZE: u64 = 65 << 20;
const COMPACTED_SEGMENT_SIZE: u64 = 5 << 20;

/// Checks every record of a log, and returns the offsets that it still has.
pub(super) fn read_all(
    reader: Reader,
    session: &Session,
    reference: &Mutex<Reference>,
    log: &str,
) -> Result<Vec<u64>, String> {
    let end = session.runtime.block_on(session.client.end_offset(log));
    let end = end.map_err(|it| it.to_string())?;
    let known_end = lock(reference).log(log).end();
    assert!(end >= known_end, "{log} ends at {end}, and had reached {known_end}");
    let (mut tail, mut offsets) = (session.client.cursor(log, 0, Isolation::Committed), Vec::new());
    let mut idle_count = 0;
    while tail.offset() < end {
        let from = tail.offset();
        offsets
            .extend(session.read(reader, reference, log, &mut tail).map_err(|it| it.to_string())?);
        idle_count = (idle_count + 1) * u32::from(tail.offset() == from);
        if idle_count > 6 {
            return Err(format!("the stable end of {log} stays at {from}, below its end {end}"));
        }
    }
    Ok(offsets)
}

/// Checks that retention and the cleaner have removed what they must from a log that has these offsets.
pub(super) fn check_settled(
    reference: &Reference,
    name: &str,
    offsets: &[u64],
) -> Result<(), String> {
    let log = &reference.logs[name];
    let (settings, present) = (log.settings(), || offsets.iter().map(|it| &log.records[it]));
    if settings.age_limit().is_some() && !offsets.is_empty() {
        return Err(format!("{name} still has expired records, from offset {}", offsets[0]));
    }
    let size: u64 = present().map(|it| it.record.noise as u64).sum();
    // Segments from before a limit are larger.
    let is_limited =
        log.periods.iter().all(|it| it.settings.compacts || it.settings.size_limit().is_some());
    let excess_max = settings.tiering.map_or(COMPACTED_SEGMENT_SIZE, |_| 2 * OBJECT_SIZE as u64);
    if is_limited && settings.size_limit().is_some_and(|it| size > it + excess_max) {
        return Err(format!("{name} still has {size} bytes"));
    }
    if !settings.compacts {
        return Ok(());
    }
    let committed = log.records.iter().filter(|it| !reference.is_aborted(it.1));
    let latest = BTreeMap::from_iter(committed.map(|(offset, it)| (it.record.key, *offset)));
    let must_purge = settings.tombstone_age < 60_000;
    let outdated = offsets.iter().zip(present()).find(|(offset, it)| {
        latest[&it.record.key] > **offset || must_purge && it.record.is_tombstone()
    });
    outdated.map_or(Ok(()), |(offset, it)| {
        Err(format!("{name} still has offset {offset}: {:?}", it.record))
    })
}

/// Checks a log's segment files on every node against the manual's bounds.
pub(super) fn check_disks(
    fleet: &Fleet,
    session: &Session,
    reference: &Reference,
    name: &str,
    offsets: &[u64],
) -> Result<(), String> {
    let log = &reference.logs[name];
    let is_compacted = log.periods.iter().all(|it| it.settings.compacts);
    let live_size: u64 = match log.settings().compacts {
        true => offsets.iter().map(|it| log.records[it].size_max).sum(),
        // Aborted records stay.
        false => log.records.values().map(|it| it.size_max).sum(),
    };
    let size_max =
        2 * live_size + 2 * if is_compacted { COMPACTED_SEGMENT_SIZE } else { SEGMENT_SIZE };
    let groups = [name, &kept_name(name)].map(|it| session.client.log_id(it));
    for node in fleet.running.keys() {
        let folders = groups.iter().flatten().map(|it| format!("log-{}", it.0));
        let size: u64 = folders.map(|it| segment_size(&fleet.dir(node), &it)).sum();
        if size > size_max {
            return Err(format!(
                "{name} takes {size} bytes on {node}, for records of at most {live_size}"
            ));
        }
    }
    Ok(())
}

/// The bytes of the segments in the folder of this name. Shared journal files do not count.
fn segment_size(dir: &Path, folder: &str) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let size = |path: &Path| match dir.ends_with(folder) {
        true if path.extension().is_some_and(|it| it == "journal") => 0,
        true => path.metadata().map_or(0, |it| it.size()),
        false => segment_size(path, folder),
    };
    entries.map(|it| size(&it.path())).sum()
}
