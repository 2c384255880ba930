//! Recovers copies of the nodes' directories, and starts them beside the cluster. No client or member may notice.

use ringwood_testing::{Fleet, command, succeed, unused_address};

use super::super::coverage::Count;
use super::Operator;

/// Copies a stopped node's directory, and recovers the copy with all other nodes.
pub(super) fn recover_copy(fleet: &Fleet, name: &str) {
    // The directory can be a link to a mounted disk.
    succeed(command("cp", "-aH").arg(fleet.dir(name)).arg(fleet.dir("copy")), "");
    let others = Vec::from_iter(fleet.running.keys().cloned()).join(",");
    fleet.run(&format!("recover copy --keep {others} --no-set-aside --yes"));
}

pub(super) fn refuse_copy(fleet: &Fleet, args: &str, cause: &str) {
    fleet.await_health();
    fleet.fails(5, &format!("serve copy --spin never --cpus none {args}"), cause);
    std::fs::remove_dir_all(fleet.dir("copy")).unwrap();
}

impl Operator<'_> {
    pub(super) fn rehearse_recovery(&mut self) {
        self.heal();
        self.cluster.fleet().await_health();
        let name = self.any_node();
        self.world.note(format_args!("rehearse a recovery on a copy of {name}"));
        self.cluster.fleet().kill(&name);
        recover_copy(self.cluster.fleet(), &name);
        self.serve(&name);
        let address = unused_address();
        let args = format!("--listen {address} --voters {name}={address}");
        refuse_copy(self.cluster.fleet(), &args, "a copy of a member");
        self.world.count(Count::Rehearsals);
    }
}
