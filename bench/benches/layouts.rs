//! Compares disk layouts for one hot log, with three writers on one disk as in a local cluster:
//! the journal followed by a copy into segments, against writing each byte once.
//!
//! `cargo bench -p ringwood-bench --bench layouts` uses the build directory's disk.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc::sync_channel;
use std::thread::scope;
use std::time::Instant;

use ringwood_core::limits::{JOURNAL_FILE_SIZE, SEGMENT_WRITE_SIZE};
use ringwood_net::clock;
use ringwood_net::ring::AlignedBuffer;
use rustix::fs::{FallocateFlags, OFlags, fallocate};

const WRITER_COUNT: usize = 3;
const FILE_SIZE: usize = JOURNAL_FILE_SIZE as usize;

#[derive(Clone, Copy, Debug)]
enum Layout {
    /// Overwrite the journal, and append a copy to a segment in the background.
    JournalAndSegment,
    /// Write once, into a new preallocated file.
    OncePreallocated,
    /// Write once, over a file that retention has reclaimed.
    OnceRecycled,
}

fn open(path: &Path, flags: OFlags) -> File {
    let flags = (flags | OFlags::DIRECT).bits().cast_signed();
    let mut options = OpenOptions::new();
    options.write(true).create(true).custom_flags(flags);
    options.open(path).expect("the disk supports direct I/O")
}

/// Writes `size` bytes durably, `batch` bytes per write.
fn write(layout: Layout, dir: &Path, bytes: &[u8], batch: usize, size: usize) {
    let file = match layout {
        Layout::JournalAndSegment | Layout::OnceRecycled => open(&dir.join("old"), OFlags::DSYNC),
        Layout::OncePreallocated => {
            let file = open(&dir.join("new"), OFlags::DSYNC);
            fallocate(&file, FallocateFlags::empty(), 0, size as u64).expect("free space");
            file
        }
    };
    // The channel's capacity lets the segment copy lag behind the journal by up to 16 MiB.
    let (due, copies) = sync_channel::<u64>(8);
    scope(|threads| {
        threads.spawn(|| {
            let segment = open(&dir.join("segment"), OFlags::empty());
            for position in copies {
                segment.write_all_at(bytes, position).expect("free space");
                segment.sync_data().expect("a working disk");
            }
        });
        for position in (0..size).step_by(batch) {
            file.write_all_at(&bytes[..batch], position as u64)
                .expect("a working disk");
            let end = position + batch;
            if matches!(layout, Layout::JournalAndSegment) && end.is_multiple_of(bytes.len()) {
                due.send((end - bytes.len()) as u64)
                    .expect("the segment writer is running");
            }
        }
        drop(due);
    });
}

fn main() {
    let is_measured = std::env::args().any(|argument| argument == "--bench");
    let (round_count, size) = match is_measured {
        true => (7, FILE_SIZE),
        false => (1, SEGMENT_WRITE_SIZE),
    };
    let mut buffer = AlignedBuffer::zeroed(SEGMENT_WRITE_SIZE);
    clock::fill_random(buffer.as_mut_slice());
    let bytes = buffer.as_slice();
    let dirs = [(); WRITER_COUNT].map(|()| {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        write(Layout::OnceRecycled, dir.path(), bytes, bytes.len(), size);
        dir
    });
    let rate = |layout, batch| {
        let started = Instant::now();
        scope(|threads| {
            for dir in &dirs {
                threads.spawn(move || write(layout, dir.path(), bytes, batch, size));
            }
        });
        let rate = size as f64 / started.elapsed().as_secs_f64() / 1e6;
        for (dir, name) in dirs.iter().flat_map(|dir| [(dir, "new"), (dir, "segment")]) {
            let _ = std::fs::remove_file(dir.path().join(name));
        }
        rustix::fs::syncfs(File::open(dirs[0].path()).expect("the directory exists"))
            .expect("a working disk");
        rate
    };
    println!(
        "MB/s per writer with journal and segment, then the other layouts' ratios to it: median (range)"
    );
    for batch in [32 << 10, 128 << 10, 512 << 10] {
        let mut columns = [const { Vec::new() }; 3];
        for _ in 0..round_count {
            let baseline = rate(Layout::JournalAndSegment, batch);
            columns[0].push(baseline);
            columns[1].push(rate(Layout::OncePreallocated, batch) / baseline);
            columns[2].push(rate(Layout::OnceRecycled, batch) / baseline);
        }
        let [baseline, preallocated, recycled] = columns.map(|mut column| {
            column.sort_by(f64::total_cmp);
            let [min, median, max] = [0, round_count / 2, round_count - 1].map(|at| column[at]);
            format!("{median:.2} ({min:.2} to {max:.2})")
        });
        println!(
            "{} KiB: {baseline}; preallocated {preallocated}; recycled {recycled}",
            batch >> 10
        );
    }
}
