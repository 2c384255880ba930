//! Compares disk layouts for hot logs, with three writers on one disk as in a local cluster:
//! the journal followed by a copy into segments, against three ways to write each byte once.
//!
//! `cargo bench -p ringwood-bench --bench layouts [-- DIR]` uses `DIR` or the build directory.
//! With the argument `several`, it skips the loads of one log.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc::sync_channel;
use std::thread::scope;
use std::time::Instant;

use ringwood_core::limits::{JOURNAL_FILE_SIZE, SECTOR_SIZE, SEGMENT_WRITE_SIZE};
use ringwood_net::clock;
use ringwood_net::ring::AlignedBuffer;
use rustix::fs::{FallocateFlags, OFlags, fallocate};

const WRITER_COUNT: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Layout {
    /// Overwrite the journal, and append a copy to each log's segment in the background.
    Copied,
    /// Write a new preallocated journal file, and link it to a new segment of each log.
    Linked,
    /// Write each block to its log's preallocated segment, beside one sector in the journal.
    Direct,
    /// Only overwrite the journal: the bound for any layout.
    Overwritten,
}

const LAYOUTS: [Layout; 4] = [
    Layout::Copied,
    Layout::Linked,
    Layout::Direct,
    Layout::Overwritten,
];

#[derive(Clone, Copy, Debug)]
struct Load {
    log_count: usize,
    block_size: usize,
    /// Blocks that are acknowledged together. The logs take turns.
    block_count: usize,
}

const LOADS: [(usize, usize, usize); 6] = [
    (1, 32 << 10, 1),
    (1, 128 << 10, 1),
    (1, 512 << 10, 1),
    (6, 256 << 10, 1),
    (6, 256 << 10, 4),
    (6, 256 << 10, 8),
];

fn open(path: &Path, flags: OFlags) -> File {
    let flags = (flags | OFlags::DIRECT).bits().cast_signed();
    let mut options = OpenOptions::new();
    options.write(true).create(true).custom_flags(flags);
    options.open(path).expect("the disk supports direct I/O")
}

fn allocate(path: &Path, size: usize) -> File {
    let file = open(path, OFlags::DSYNC);
    fallocate(&file, FallocateFlags::empty(), 0, size as u64).expect("free space");
    sync(path);
    file
}

fn sync(path: &Path) {
    let synced = File::open(path).and_then(|file| file.sync_all());
    synced.expect("a working disk");
}

fn put(file: &File, bytes: &[u8], position: usize) {
    let written = file.write_all_at(bytes, position as u64);
    written.expect("free space");
}

/// Durably writes `size` bytes, and creates files only in `dir/new`.
fn write(layout: Layout, load: Load, dir: &Path, bytes: &[u8], size: usize) {
    let new = dir.join("new");
    let segment = |log: usize| new.join(format!("segment-{log}"));
    let flush = &bytes[..load.block_size * load.block_count];
    let positions = (0..size).step_by(flush.len());
    let journal = open(&dir.join("journal"), OFlags::DSYNC);
    match layout {
        Layout::Overwritten => positions.for_each(|at| put(&journal, flush, at)),
        Layout::Copied => scope(|threads| {
            // The channel's capacity lets the copies lag behind the journal by up to 16 MiB.
            let (due, copies) = sync_channel::<usize>(8);
            threads.spawn(|| {
                for number in copies {
                    let file = open(&segment(number % load.log_count), OFlags::DSYNC);
                    put(&file, bytes, number / load.log_count * bytes.len());
                }
            });
            for at in positions {
                put(&journal, flush, at);
                if (at + flush.len()).is_multiple_of(bytes.len()) {
                    due.send(at / bytes.len()).expect("the copier is running");
                }
            }
        }),
        Layout::Linked => scope(|threads| {
            // The previous file is linked while the next one is written.
            threads.spawn(|| {
                let previous = open(&new.join("previous"), OFlags::DSYNC);
                for log in 0..load.log_count {
                    // The previous segment's footer, then the new one's head and map.
                    put(&previous, &bytes[..2 * SECTOR_SIZE], 2 * log * SECTOR_SIZE);
                    let (path, link) = (segment(log), segment(log).with_extension("journal"));
                    put(&open(&path, OFlags::empty()), &bytes[..6 * SECTOR_SIZE], 0);
                    std::fs::hard_link(dir.join("journal"), &link).expect("hard links");
                    [&path, &link, &new, dir].into_iter().for_each(sync);
                }
            });
            let journal = allocate(&new.join("journal"), size);
            sync(&new);
            positions.for_each(|at| put(&journal, flush, at));
        }),
        Layout::Direct => {
            let share = size / load.log_count + flush.len();
            let logs = 0..load.log_count;
            let files: Vec<File> = logs.map(|log| allocate(&segment(log), share)).collect();
            sync(&new);
            for (number, at) in positions.enumerate() {
                scope(|threads| {
                    for block in (0..load.block_count).map(|it| at / load.block_size + it) {
                        let file = &files[block % load.log_count];
                        let at = block / load.log_count * load.block_size;
                        threads.spawn(move || put(file, &bytes[..load.block_size], at));
                    }
                    put(&journal, &bytes[..SECTOR_SIZE], number * SECTOR_SIZE);
                });
            }
        }
    }
}

/// The bytes written to the device of `dir`, and its flushes, by any process. Zeros if unknown.
fn device_counts(dir: &Path) -> [f64; 2] {
    let device = dir.metadata().expect("the directory exists").dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let stat = std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat"));
    let stat = stat.unwrap_or_default();
    let field = |at| stat.split_whitespace().nth(at)?.parse::<f64>().ok();
    [512.0 * field(6).unwrap_or(0.0), field(15).unwrap_or(0.0)]
}

/// MB/s per writer, disk bytes per byte, and flushes per MiB.
fn measure(layout: Layout, load: Load, dirs: &[&Path], bytes: &[u8], size: usize) -> [f64; 3] {
    for dir in dirs {
        let _ = std::fs::remove_dir_all(dir.join("new"));
        std::fs::create_dir(dir.join("new")).expect("free space");
    }
    rustix::fs::syncfs(File::open(dirs[0]).expect("the directory exists")).expect("a working disk");
    let (started, before) = (Instant::now(), device_counts(dirs[0]));
    scope(|threads| {
        for dir in dirs {
            threads.spawn(move || write(layout, load, dir, bytes, size));
        }
    });
    let (seconds, after) = (started.elapsed().as_secs_f64(), device_counts(dirs[0]));
    let total = (dirs.len() * size) as f64;
    [
        size as f64 / seconds / 1e6,
        (after[0] - before[0]) / total,
        (after[1] - before[1]) / total * f64::from(1 << 20),
    ]
}

fn main() {
    let (round_count, size) = match std::env::args().any(|argument| argument == "--bench") {
        true => (7, JOURNAL_FILE_SIZE as usize),
        false => (1, SEGMENT_WRITE_SIZE),
    };
    let parent = std::env::args().skip(1).find(|it| Path::new(it).is_dir());
    let parent = parent.as_deref().unwrap_or(env!("CARGO_TARGET_TMPDIR"));
    let mut buffer = AlignedBuffer::zeroed(SEGMENT_WRITE_SIZE);
    clock::fill_random(buffer.as_mut_slice());
    let bytes = buffer.as_slice();
    let dirs = [(); WRITER_COUNT].map(|()| tempfile::tempdir_in(parent).expect("a directory"));
    let dirs = dirs.each_ref().map(tempfile::TempDir::path);
    for dir in dirs {
        let journal = open(&dir.join("journal"), OFlags::DSYNC);
        let positions = (0..size).step_by(bytes.len());
        positions.for_each(|at| put(&journal, bytes, at));
    }
    println!(
        "Medians of MB/s per writer, its ratio to Copied (range), disk bytes per byte, flushes per MiB"
    );
    let skips_one = std::env::args().any(|argument| argument == "several");
    for (log_count, block_size, block_count) in LOADS {
        if skips_one && log_count == 1 {
            continue;
        }
        let load = Load {
            log_count,
            block_size,
            block_count,
        };
        let round = |_| LAYOUTS.map(|layout| measure(layout, load, &dirs, bytes, size));
        let rounds: Vec<_> = (0..round_count).map(round).collect();
        let spread = |value: &dyn Fn(&[[f64; 3]; 4]) -> f64| {
            let mut values: Vec<f64> = rounds.iter().map(value).collect();
            values.sort_by(f64::total_cmp);
            [0, round_count / 2, round_count - 1].map(|at| values[at])
        };
        let kib = block_size >> 10;
        println!("logs: {log_count}, blocks per acknowledgement: {block_count} of {kib} KiB");
        for (at, layout) in LAYOUTS.iter().enumerate() {
            let [rate, bytes, flushes] = [0, 1, 2].map(|it| spread(&|round| round[at][it])[1]);
            let [min, ratio, max] = spread(&|round| round[at][0] / round[0][0]);
            println!(
                "  {layout:?}: {rate:.0}, {ratio:.2} ({min:.2} to {max:.2}), {bytes:.2}, {flushes:.1}"
            );
        }
    }
}
