//! How a data directory records its shards.
//!
//! Shard 0 keeps its files at the root and shard N in `shard-N/`. With one shard, `logs` in the identity file has the
//! founding logs' names. With more, it also holds their placement: `["shards=2", "orders@0", "payments@1"]`. Formats 1 and 2
//! are these two forms without a catalog.

use ringwood_core::id::{GroupId, ShardId};
use ringwood_core::placement::Placement;
use ringwood_core::topology::Level;

/// The newest format that this release reads.
pub(super) const FORMAT_MAX: u32 = format_for(Level::LATEST);

/// The directory has a catalog. `logs` is as in format 1 or 2, or empty if the node joined later.
pub(super) const FORMAT_CATALOG: u32 = 3;

/// The format of a directory whose catalog may reach this feature level. Formats 4 to 8 are laid out as 3.
pub(super) const fn format_for(level: Level) -> u32 {
    FORMAT_CATALOG + level.0.saturating_sub(Level::V1.0) as u32
}

/// The subdirectory of a shard; `None` for shard 0.
#[must_use]
pub fn shard_directory(shard: ShardId) -> Option<String> {
    (shard.0 > 0).then(|| format!("shard-{shard}"))
}

/// The value of `logs`.
pub(super) fn encode(names: &[String], placement: &Placement) -> Vec<String> {
    if placement.shard_count() == 1 {
        return names.to_vec();
    }
    let mut entries = vec![format!("shards={}", placement.shard_count())];
    for (name, group) in names.iter().zip(1..) {
        entries.push(format!("{name}@{}", placement.shard_of(GroupId(group))));
    }
    entries
}

/// The log names and their placement; `None` if `entries` is not valid in that format.
pub(super) fn decode(format: u32, entries: Vec<String>) -> Option<(Vec<String>, Placement)> {
    if format == 1
        || format >= FORMAT_CATALOG && !entries.first().is_some_and(|it| it.contains('='))
    {
        return Some((entries, Placement::SINGLE));
    }
    let (count, logs) = entries.split_first().filter(|_| (2..=FORMAT_MAX).contains(&format))?;
    let (mut names, mut shards) = (Vec::new(), Vec::new());
    for (entry, group) in logs.iter().zip(1..) {
        let (name, shard) = entry.split_once('@')?;
        names.push(name.to_owned());
        shards.push((GroupId(group), ShardId(shard.parse().ok()?)));
    }
    let count = count.strip_prefix("shards=")?.parse().ok()?;
    Some((names, Placement::new(count, shards)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_placement_round_trips() {
        for (shard_count, log_count) in
            (1..=64).flat_map(|shards| [1, 16, 70].map(|logs| (shards, logs)))
        {
            let names: Vec<String> = (0..log_count).map(|number| format!("l{number}")).collect();
            let placement = Placement::even(shard_count, log_count).unwrap();
            let entries = encode(&names, &placement);
            for format in [if shard_count == 1 { 1 } else { 2 }, FORMAT_MAX] {
                assert_eq!(
                    decode(format, entries.clone()),
                    Some((names.clone(), placement.clone()))
                );
            }
        }
    }

    #[test]
    fn only_the_published_form_is_read() {
        let read = |text: &str| decode(2, text.split(' ').map(String::from).collect());
        let expected = (vec!["a".into(), "b".into()], Placement::even(2, 2).unwrap());
        assert_eq!(read("shards=2 a@0 b@1"), Some(expected));
        for text in [
            "",
            "a@0",
            "shards=0 a@0",
            "shards=65 a@0",
            "shards=2 a",
            "shards=2 a@2",
            "shards=2 a@-1",
        ] {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
