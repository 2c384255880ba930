//! Sparse journals for new nodes. A node would otherwise write 256 MiB of zeros for each shard.

use std::fs::{self, File};
use std::path::Path;

use ringwood_core::id::ShardId;
use ringwood_core::limits::{JOURNAL_FILE_COUNT, JOURNAL_FILE_SIZE};
use ringwood_net::config::{Identity, shard_directory};

/// Gives each shard a sparse journal, unless a node or a restore has already used the directory.
pub fn skip_journal_fill(dir: &Path) {
    if ["lock", "journal-0"].iter().any(|it| dir.join(it).exists()) {
        return;
    }
    // A test may have damaged the identity.
    let shard_count = Identity::read_placed(dir).map_or(1, |(_, it)| it.shard_count());
    for shard in (0..shard_count).map(ShardId) {
        let dir = dir.join(shard_directory(shard).unwrap_or_default());
        fs::create_dir_all(&dir).unwrap();
        for slot in 0..JOURNAL_FILE_COUNT {
            let file = File::create_new(dir.join(format!("journal-{slot}"))).unwrap();
            file.set_len(JOURNAL_FILE_SIZE).unwrap();
        }
    }
}
