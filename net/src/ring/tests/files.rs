//! Tests of file reads, writes and errors.

use std::os::unix::process::CommandExt;

use bytes::BufMut;
use ringwood_core::log::arena::Arenas;

use super::*;

#[test]
fn writes_read_back_in_every_mode() {
    let mut ring = ring();
    for mode in
        [WriteMode::Plain, WriteMode::Durable, WriteMode::DurableBySync, WriteMode::DurableInPieces]
    {
        let file = scratch("modes", 0);
        let parts = [Bytes::from_static(b"one "), Bytes::from_static(b"run")];
        ring.write(Token(1), &file, 100, parts, mode);
        assert!(matches!(next(&mut ring).result, Ok(Outcome::Written(7))));
        ring.write(Token(1), &file, 107, [Bytes::from_static(b"!")], mode);
        assert!(matches!(next(&mut ring).result, Ok(Outcome::Written(1))));
        ring.sync(Token(2), &file);
        assert!(matches!(next(&mut ring).result, Ok(Outcome::Synced)));
        ring.read(Token(3), &file, 98, 4096);
        let Ok(Outcome::Read(bytes)) = next(&mut ring).result else { panic!("no bytes") };
        assert_eq!(bytes, b"\0\0one run!"[..]);
        ring.read(Token(3), &file, 4096, 10);
        assert!(matches!(next(&mut ring).result, Ok(Outcome::Read(bytes)) if bytes.is_empty()));
    }
}

#[test]
fn many_pieces_are_one_write() {
    let mut ring = ring();
    let file = scratch("pieces", 0);
    let bytes: Vec<u8> = (0..1_000_003_u32).map(|at| at.to_le_bytes()[at as usize % 3]).collect();
    let bytes = Bytes::from(bytes);
    let parts = [bytes.slice(..700_001), bytes.slice(700_001..)];
    ring.write(Token(1), &file, 5, parts, WriteMode::DurableInPieces);
    assert!(matches!(next(&mut ring).result, Ok(Outcome::Written(1_000_003))));
    assert_eq!(ring.in_flight(), 0);
    ring.read(Token(2), &file, 5, bytes.len());
    assert!(matches!(next(&mut ring).result, Ok(Outcome::Read(read)) if read == bytes));
}

#[test]
fn a_full_device_reports_disk_full() {
    let Ok(full) = std::fs::File::options().write(true).open("/dev/full") else {
        return ringwood_testing::skip("needs /dev/full");
    };
    let mut ring = ring();
    let file = File::from(OwnedFd::from(full));
    ring.write(Token(1), &file, 0, [Bytes::from_static(b"x")], WriteMode::Plain);
    assert_eq!(next(&mut ring).result.unwrap_err(), IoError::DiskFull);
}

/// The kernel pins registered pages. Writes must still see current data after a fork
/// (copy-on-write).
#[test]
fn registered_buffers_write_current_data_after_a_fork() {
    const SECTOR_SIZE: usize = ringwood_core::limits::SECTOR_SIZE;
    let mut ring = ring();
    let file = scratch("known", 0);
    let mut arenas = Arenas::new(16 * SECTOR_SIZE, 2);
    for round in 0..60_u8 {
        let parts: Vec<Bytes> = (0..1 + round % 3)
            .map(|part| {
                assert!(arenas.make_room(SECTOR_SIZE), "all else is written");
                arenas.current().put_bytes(round + part, SECTOR_SIZE);
                arenas.cut().freeze()
            })
            .collect();
        ring.register(arenas.regions().iter().copied());
        if round % 10 == 5 {
            // Setting a uid makes `Command` use a real fork, which shares pages copy-on-write.
            let user = rustix::process::getuid().as_raw();
            let child = std::process::Command::new("true").uid(user).status();
            assert!(child.expect("a process").success());
        }
        let wanted = parts.concat();
        ring.write(Token(1), &file, 0, parts, WriteMode::Durable);
        assert!(matches!(next(&mut ring).result, Ok(Outcome::Written(_))));
        ring.read(Token(2), &file, 0, wanted.len());
        assert!(matches!(next(&mut ring).result, Ok(Outcome::Read(read)) if read == wanted));
    }
    let is_known = ring.regions.count() == arenas.count();
    assert_eq!(arenas.count(), 2);
    assert!(is_known || !ring.probe().uses(Lever::RegisteredBuffers));
}

#[test]
fn a_read_that_would_block_is_repeated() {
    let mut ring = ring();
    ring.read(Token(1), &scratch("again", 8), 0, 8);
    let mut raw = Vec::new();
    while raw.is_empty() {
        ring.engine.submit_and_wait(1, SOON).unwrap();
        ring.engine.drain(&mut raw);
    }
    raw[0].result = -libc::EAGAIN;
    assert!(ring.on_completion(raw[0]).is_none());
    assert!(matches!(next(&mut ring).result, Ok(Outcome::Read(bytes)) if bytes.len() == 8));
}
