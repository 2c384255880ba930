"""Checks that the seccomp profile and the systemd unit allow each system call that a debug build names.

It reads the functions of libc and rustix that the linker has kept, so it covers code that no test runs. It
misses what libc calls internally; .ci/deploy therefore also runs nodes that an unlisted call kills.
"""

import json
import re
import subprocess
import sys
from pathlib import Path

DEPLOY = Path(__file__).resolve().parent.parent / "ops/deploy"
# The calls of the functions that are not named after them.
CALLS = {
    "epoll_add": "epoll_ctl", "epoll_create": "epoll_create1", "epoll_del": "epoll_ctl", "epoll_mod": "epoll_ctl",
    "eventfd": "eventfd2", "fadvise": "fadvise64", "fstatat64": "newfstatat", "fstatvfs": "fstatfs", "getdents": "getdents64",
    "is_statx_available": "statx", "nice": "setpriority", "pread": "pread64", "pwrite": "pwrite64",
    "readdir": "getdents64", "recv": "recvfrom", "seek": "lseek", "send": "sendto", "sigaction": "rt_sigaction",
    "signal": "rt_sigaction", "statat": "newfstatat", "statvfs": "statfs", "wait": "wait4", "waitpid": "wait4",
}
# `Command` links `chroot` for an option that Ringwood does not use. The others name no call.
IGNORED = {"chroot", "rlimit_from_linux", "rlimit_to_linux", "syscall"}


def output(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def expand(name: str) -> set[str]:
    """The calls in one of systemd's sets."""
    if not name.startswith("@"):
        return {name}
    members = re.findall(r"^ +([@\w-]+)$", output("systemd-analyze", "syscall-filter", name), re.MULTILINE)
    return {call for it in members for call in expand(it)}


def linked_calls(binary: str) -> set[str]:
    known, symbols = expand("@known"), output("nm", "--demangle", binary)
    # The 64 in names such as `fstat64` is part of a call's name only for a few.
    imports = re.findall(r" [Uw] (\w+)", symbols)
    calls = known & {it.removesuffix("64") if it.removesuffix("64") in known else it for it in imports}
    wrappers = set(re.findall(r"rustix::backend::\w+::syscalls::_*(\w+)$", symbols, re.MULTILINE))
    if not wrappers:
        sys.exit(f"error: {binary} has no symbols of rustix; give a debug build")
    for name in wrappers:
        prefixes = [it for it in known if f"{name}_".startswith(f"{it}_")]
        calls.add(max(prefixes, key=len, default=name))
    return {CALLS.get(it, it) for it in calls - IGNORED}


def main() -> None:
    calls = linked_calls(sys.argv[1])
    groups = json.loads((DEPLOY / "seccomp.json").read_text())["syscalls"]
    filters = re.findall(r"^SystemCallFilter=(.*)", (DEPLOY / "ringwood.service").read_text(), re.MULTILINE)
    allowed = {
        "seccomp.json": {call for it in groups for call in it["names"]},
        "ringwood.service": {call for it in " ".join(filters).split() for call in expand(it)},
    }
    if errors := [f"error: {file} lacks {call}" for file, it in allowed.items() for call in sorted(calls - it)]:
        sys.exit("\n".join(errors))
    print(f"the profile and the unit allow all {len(calls)} linked calls")


if __name__ == "__main__":
    main()
