//! Sparse journals for new nodes.

use std::path::Path;

/// Gives a new directory a sparse journal, which saves writing 256 MiB of zeros.
pub fn skip_journal_fill(dir: &Path) {
    if !dir.join("lock").exists() && !dir.join("journal.made").exists() {
        for slot in 0..4 {
            std::fs::File::create_new(dir.join(format!("journal-{slot}")))
                .unwrap()
                .set_len(64 << 20)
                .unwrap();
        }
    }
}
