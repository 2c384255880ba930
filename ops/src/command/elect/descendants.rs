//! Finds and kills the processes below this one, including those that left their group or session.

use std::collections::BTreeMap;
use std::time::Duration;
use std::{fs, io};

use rustix::process::{
    Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, waitpid,
};

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The processes that this one starts from now on, and all that they start.
pub(super) struct Descendants {
    /// Children from before an `exec`, such as a shell's `2> >(logger)`.
    inherited: Vec<Pid>,
}

impl Descendants {
    /// Makes this process the parent of their orphans, so that none drops out of the tree.
    pub(super) fn adopt() -> io::Result<Self> {
        set_child_subreaper(Some(getpid()))?;
        let inherited = children_by_parent().remove(&getpid().as_raw_pid());
        Ok(Self { inherited: inherited.unwrap_or_default() })
    }

    /// Returns once all are gone. One that cannot be killed is waited for.
    pub(super) async fn kill(&self) {
        loop {
            let found = self.list();
            if found.is_empty() {
                return;
            }
            for pid in &found {
                let _ = kill_process(*pid, Signal::KILL);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            for pid in found {
                let _ = waitpid(Some(pid), WaitOptions::NOHANG);
            }
        }
    }

    fn list(&self) -> Vec<Pid> {
        let mut children = children_by_parent();
        let (mut found, mut parents) = (Vec::new(), vec![getpid()]);
        while let Some(parent) = parents.pop() {
            let mut below = children.remove(&parent.as_raw_pid()).unwrap_or_default();
            below.retain(|pid| !self.inherited.contains(pid));
            parents.extend(&below);
            found.extend(below);
        }
        found
    }
}

fn children_by_parent() -> BTreeMap<i32, Vec<Pid>> {
    let mut children = BTreeMap::<_, Vec<_>>::new();
    // The /proc of another PID namespace has other numbers.
    if !fs::read_link("/proc/self").is_ok_and(|it| it.as_os_str() == &*getpid().to_string()) {
        return children;
    }
    let parse = |entry: fs::DirEntry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        // The format is `PID (NAME) STATE PARENT ...`, with any bytes in the name.
        let stat = fs::read(entry.path().join("stat")).ok()?;
        let fields = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
        Some((fields.split_whitespace().nth(1)?.parse().ok()?, pid))
    };
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    for (parent, pid) in entries.filter_map(parse) {
        children.entry(parent).or_default().push(pid);
    }
    children
}
