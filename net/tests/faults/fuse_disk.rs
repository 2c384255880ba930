//! A FUSE file system that passes requests through `Faults` to a backing directory. It needs root
//! and /dev/fuse; without them, its tests are skipped with a message.
//!
//! Nothing is cached: all I/O is direct, so `Faults` sees every write that a process waits for. A
//! write with `RWF_DSYNC` arrives with that flag, and no separate sync follows. The backing
//! directory is never synced, because `Faults` alone decides what survives a power cut.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use fuser::{
    BackgroundSession, Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags,
    Generation, INodeNo, InitFlags, KernelConfig, LockOwner, Mode, MountOption, OpenFlags, Owner,
    RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry,
    ReplyOpen, ReplyStatfs, ReplyWrite, Request, SecurityContext, SetAttr, WriteFlags,
};
use ringwood_testing::file_system::unmount;

use crate::faults::{Faults, Opened};

/// Maximum number of concurrent requests. It exceeds a node's writes in flight, so lookups still
/// work while those stall.
const THREAD_COUNT: usize = 24;

/// Disables the kernel's caching of attributes and directory entries.
const TTL: Duration = Duration::ZERO;

const DIRECT: FopenFlags =
    FopenFlags::FOPEN_DIRECT_IO.union(FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES);

/// A mounted fault-injecting file system.
pub(crate) struct FuseDisk {
    pub(crate) faults: Arc<Faults>,
    at: PathBuf,
    session: Option<BackgroundSession>,
}

impl FuseDisk {
    /// Mounts a disk under `dir`. Skips the test and returns `None` if FUSE is unavailable.
    pub(crate) fn mount(dir: &Path) -> Option<Self> {
        let [backing, aside, at] = ["backing", "undo", "fuse"].map(|name| dir.join(name));
        for path in [&backing, &aside, &at] {
            std::fs::create_dir(path).unwrap();
        }
        let faults = Arc::new(Faults::new(aside));
        let handler = Handler {
            faults: Arc::clone(&faults),
            inodes: Mutex::new(Inodes::new(backing)),
            opened: Mutex::default(),
            next_handle: AtomicU64::new(1),
        };
        let mut config = Config::default();
        config.mount_options = vec![MountOption::FSName("faults".into())];
        config.n_threads = Some(THREAD_COUNT);
        match fuser::spawn_mount(handler, &at, &config) {
            Ok(session) => Some(Self { faults, at, session: Some(session) }),
            Err(cause) => {
                ringwood_testing::skip(format!("needs FUSE: {cause}"));
                None
            }
        }
    }

    /// The path for a node's directory on this disk. It does not exist at first.
    pub(crate) fn home(&self) -> PathBuf {
        self.at.join("node")
    }
}

impl Drop for FuseDisk {
    fn drop(&mut self) {
        self.faults.restore_power();
        // The session only ends on unmount, so joining it after a failed unmount would hang.
        if unmount(&self.at)
            && let Some(session) = self.session.take()
        {
            session.join().unwrap();
        }
    }
}

/// Maps paths to inode numbers and back.
struct Inodes {
    paths: BTreeMap<u64, PathBuf>,
    numbers: BTreeMap<PathBuf, u64>,
}

impl Inodes {
    fn new(root: PathBuf) -> Self {
        let mut inodes = Self { paths: BTreeMap::new(), numbers: BTreeMap::new() };
        assert_eq!(inodes.number(&root), INodeNo::ROOT.0);
        inodes
    }

    fn number(&mut self, path: &Path) -> u64 {
        if let Some(number) = self.numbers.get(path) {
            return *number;
        }
        let number = self.paths.len() as u64 + 1;
        self.paths.insert(number, path.to_owned());
        self.numbers.insert(path.to_owned(), number);
        number
    }

    /// Unmaps `path`, so that a new file with that name gets a new inode number.
    fn forget(&mut self, path: &Path) {
        self.numbers.remove(path);
    }

    fn rename(&mut self, from: &Path, to: &Path) {
        let number = self.number(from);
        self.numbers.remove(from);
        self.numbers.insert(to.to_owned(), number);
        self.paths.insert(number, to.to_owned());
    }
}

/// The handler of the kernel's FUSE requests.
struct Handler {
    faults: Arc<Faults>,
    inodes: Mutex<Inodes>,
    opened: Mutex<BTreeMap<u64, Arc<Opened>>>,
    next_handle: AtomicU64,
}

impl Handler {
    fn path(&self, number: INodeNo) -> io::Result<PathBuf> {
        let inodes = self.inodes.lock().unwrap();
        let path = inodes.paths.get(&number.0).cloned();
        path.ok_or_else(|| io::Error::from_raw_os_error(libc::ENOENT))
    }

    fn child(&self, parent: INodeNo, name: &OsStr) -> io::Result<PathBuf> {
        Ok(self.path(parent)?.join(name))
    }

    fn number(&self, path: &Path) -> u64 {
        let mut inodes = self.inodes.lock().unwrap();
        inodes.number(path)
    }

    fn opened(&self, handle: FileHandle) -> io::Result<Arc<Opened>> {
        let opened = self.opened.lock().unwrap();
        let opened = opened.get(&handle.0).map(Arc::clone);
        opened.ok_or_else(|| io::Error::from_raw_os_error(libc::EBADF))
    }

    /// Any open handle for this inode, even if the file was unlinked.
    fn any_handle(&self, number: INodeNo) -> Option<Arc<Opened>> {
        let opened = self.opened.lock().unwrap();
        let mut all = opened.values();
        all.find(|opened| opened.number == number.0).map(Arc::clone)
    }

    fn add_handle(&self, number: u64, path: PathBuf, file: File) -> FileHandle {
        let handle = self.next_handle.fetch_add(1, Ordering::Relaxed);
        let file = Arc::new(file);
        let opened = Arc::new(Opened { number, path, file });
        let mut all = self.opened.lock().unwrap();
        all.insert(handle, opened);
        FileHandle(handle)
    }

    fn look_up(&self, path: &Path) -> io::Result<FileAttr> {
        self.faults.check_power()?;
        let found = std::fs::symlink_metadata(path)?;
        Ok(attributes(self.number(path), &found))
    }

    fn stat(&self, number: INodeNo) -> io::Result<FileAttr> {
        self.faults.check_power()?;
        let found = match self.any_handle(number) {
            Some(opened) => opened.file.metadata()?,
            None => std::fs::symlink_metadata(self.path(number)?)?,
        };
        Ok(attributes(number.0, &found))
    }

    fn open_file(&self, number: INodeNo) -> io::Result<FileHandle> {
        self.faults.check_power()?;
        let path = self.path(number)?;
        let file = File::options().read(true).write(true).open(&path)?;
        Ok(self.add_handle(number.0, path, file))
    }

    fn create_file(&self, path: PathBuf, mode: u32) -> io::Result<(FileAttr, FileHandle)> {
        let make = || {
            let mut options = File::options();
            let options = options.read(true).write(true).create_new(true).mode(mode);
            options.open(&path)
        };
        let file = self.faults.make(&path, make)?;
        let attributes = self.look_up(&path)?;
        let handle = self.add_handle(attributes.ino.0, path, file);
        Ok((attributes, handle))
    }

    fn make_directory(&self, path: &Path) -> io::Result<FileAttr> {
        self.faults.make(path, || std::fs::create_dir(path))?;
        self.look_up(path)
    }

    fn truncate(&self, number: INodeNo, size: u64) -> io::Result<()> {
        if let Some(opened) = self.any_handle(number) {
            return self.faults.truncate(&opened, size);
        }
        let path = self.path(number)?;
        let file = Arc::new(File::options().read(true).write(true).open(&path)?);
        let number = number.0;
        self.faults.truncate(&Opened { number, path, file }, size)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::symlink_metadata(path)?;
        self.faults.remove(path)?;
        self.inodes.lock().unwrap().forget(path);
        Ok(())
    }

    fn rename_file(&self, from: &Path, to: &Path, flags: RenameFlags) -> io::Result<()> {
        if flags.contains(RenameFlags::RENAME_NOREPLACE) && to.exists() {
            return Err(io::Error::from_raw_os_error(libc::EEXIST));
        }
        self.faults.rename(from, to)?;
        let mut inodes = self.inodes.lock().unwrap();
        inodes.rename(from, to);
        Ok(())
    }

    fn list(&self, number: INodeNo) -> io::Result<Vec<(FileType, std::ffi::OsString)>> {
        self.faults.check_power()?;
        let mut found = Vec::new();
        for entry in std::fs::read_dir(self.path(number)?)? {
            let entry = entry?;
            let kind = FileType::from_std(entry.file_type()?).unwrap();
            found.push((kind, entry.file_name()));
        }
        found.sort_by(|(_, one), (_, other)| one.cmp(other));
        Ok(found)
    }
}

fn attributes(number: u64, found: &Metadata) -> FileAttr {
    let time = |time: io::Result<SystemTime>| time.unwrap_or(SystemTime::UNIX_EPOCH);
    FileAttr {
        ino: INodeNo(number),
        size: found.size(),
        blocks: found.blocks(),
        atime: time(found.accessed()),
        mtime: time(found.modified()),
        ctime: time(found.modified()),
        crtime: time(found.modified()),
        kind: FileType::from_std(found.file_type()).unwrap(),
        perm: (found.permissions().mode() & 0o7777) as u16,
        nlink: found.nlink() as u32,
        uid: found.uid(),
        gid: found.gid(),
        rdev: found.rdev() as u32,
        blksize: found.blksize() as u32,
        flags: 0,
    }
}

/// Replies with `$done` on success, or else with the error's errno.
macro_rules! reply_with {
    ($reply:ident, $result:expr, |$found:pat_param| $done:expr) => {
        match $result {
            Ok($found) => $done,
            Err(error) => $reply.error(Errno::from(error)),
        }
    };
}

impl Filesystem for Handler {
    /// Enables asynchronous direct I/O, so that io_uring submissions do not block. Writes that
    /// extend a file still block, which is a limitation of the kernel's FUSE.
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let refused = config.add_capabilities(InitFlags::FUSE_ASYNC_DIO);
        refused.map_err(|_| io::Error::other("the kernel lacks FUSE_ASYNC_DIO"))
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let found = self.child(parent, name).and_then(|path| self.look_up(&path));
        reply_with!(reply, found, |found| reply.entry(&TTL, &found, Generation(0)));
    }

    fn getattr(&self, _: &Request, at: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply_with!(reply, self.stat(at), |found| reply.attr(&TTL, &found));
    }

    fn setattr(
        &self,
        _: &Request,
        at: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let truncate = changes.size.map_or(Ok(()), |size| self.truncate(at, size));
        let found = truncate.and_then(|()| self.stat(at));
        reply_with!(reply, found, |found| reply.attr(&TTL, &found));
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _mode: Mode,
        _umask: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let made = self.child(parent, name);
        let made = made.and_then(|path| self.make_directory(&path));
        reply_with!(reply, made, |made| reply.entry(&TTL, &made, Generation(0)));
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let removed = self.child(parent, name).and_then(|path| self.remove(&path));
        reply_with!(reply, removed, |()| reply.ok());
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let removed =
            self.child(parent, name).and_then(|path| match std::fs::read_dir(&path)?.next() {
                None => self.remove(&path),
                Some(_) => Err(io::Error::from_raw_os_error(libc::ENOTEMPTY)),
            });
        reply_with!(reply, removed, |()| reply.ok());
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let renamed = (|| {
            let (from, to) = (self.child(parent, name)?, self.child(newparent, newname)?);
            self.rename_file(&from, &to, flags)
        })();
        reply_with!(reply, renamed, |()| reply.ok());
    }

    fn open(&self, _: &Request, at: INodeNo, _: OpenFlags, _kill_suid_gid: bool, reply: ReplyOpen) {
        reply_with!(reply, self.open_file(at), |handle| reply.opened(handle, DIRECT));
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _umask: Mode,
        _: OpenFlags,
        _kill_suid_gid: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let made = self.child(parent, name);
        let made = made.and_then(|path| self.create_file(path, mode.bits().into()));
        reply_with!(reply, made, |(made, handle)| reply.created(
            &TTL,
            &made,
            Generation(0),
            handle,
            DIRECT
        ));
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let read = (|| {
            let opened = self.opened(handle)?;
            let range = offset..offset + u64::from(size);
            self.faults.read(&opened, &range)?;
            let mut bytes = vec![0; size as usize];
            let count = opened.file.read_at(&mut bytes, offset)?;
            bytes.truncate(count);
            Ok::<_, io::Error>(bytes)
        })();
        reply_with!(reply, read, |bytes| reply.data(&bytes));
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let is_durable = flags.0 & libc::O_DSYNC != 0;
        let written = self.opened(handle);
        let written = written.and_then(|at| self.faults.write(&at, offset, data, is_durable));
        reply_with!(reply, written, |()| reply.written(data.len() as u32));
    }

    fn release(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        let mut opened = self.opened.lock().unwrap();
        opened.remove(&handle.0);
        reply.ok();
    }

    fn fsync(&self, _: &Request, _: INodeNo, handle: FileHandle, _: bool, reply: ReplyEmpty) {
        let synced = self.opened(handle).and_then(|at| self.faults.sync(&at));
        reply_with!(reply, synced, |()| reply.ok());
    }

    fn fsyncdir(&self, _: &Request, at: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let synced = self.path(at);
        let synced = synced.and_then(|path| self.faults.sync_directory(&path));
        reply_with!(reply, synced, |()| reply.ok());
    }

    fn readdir(
        &self,
        _: &Request,
        at: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        reply_with!(reply, self.list(at), |found| {
            for ((kind, name), next) in found.into_iter().zip(1..).skip(offset as usize) {
                // The inode number is a placeholder; the kernel gets the real one from `lookup`.
                if reply.add(INodeNo(u64::MAX), next, kind, name) {
                    break;
                }
            }
            reply.ok();
        });
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        const BLOCK_SIZE: u32 = 4096;
        let block_count = (1 << 40) / u64::from(BLOCK_SIZE);
        let (files, free) = (1 << 20, block_count / 2);
        reply.statfs(block_count, free, free, files, files, BLOCK_SIZE, 255, BLOCK_SIZE);
    }
}
