"""Boots a real systemd in private namespaces, for `.ci/restart` and `.ci/moving`.

A container sees the host's /usr and /etc, keeps all changes in memory, and starts with only a loopback interface. It has
Lictor's packaged unit. Booting needs root, systemd, overlayfs and a writable cgroup2 hierarchy.
"""

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path

PATH = "/usr/sbin:/usr/bin"

# The arguments are an empty directory for the root, followed by pairs of a program's name and file.
BOOT = r"""
set -e
root=$1
mount --make-rprivate /
mount -t tmpfs -o mode=755 tmpfs "$root"
mkdir -p "$root"/{old,opt,root,home,run,dev/shm,dev/pts,proc,sys,var/log,var/lib,var/backups}
mkdir -m 1777 "$root/tmp" "$root/var/tmp"
for name in usr etc; do
  mkdir -p "$root/$name" "$root/.layers/$name" "$root/.layers/$name-work"
  mount -t overlay overlay -o "lowerdir=/$name,upperdir=$root/.layers/$name,workdir=$root/.layers/$name-work" "$root/$name"
done
for name in bin sbin lib lib64; do ln -s usr/$name "$root/$name"; done
shift
while (($#)); do
  rm -f "$root/usr/bin/$1"
  touch "$root/usr/bin/$1"
  mount --bind -o ro "$2" "$root/usr/bin/$1"
  shift 2
done
mount -t proc proc "$root/proc"
mount --bind -o ro "$root/proc/sys" "$root/proc/sys"
mount -t sysfs -o ro sysfs "$root/sys"
mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup"
mount -t tmpfs tmpfs "$root/run"
for device in null:3 zero:5 full:7 random:8 urandom:9; do mknod -m 666 "$root/dev/${device%:*}" c 1 "${device#*:}"; done
mount -t devpts -o newinstance,ptmxmode=0666 devpts "$root/dev/pts"
ln -s pts/ptmx "$root/dev/ptmx"
cd "$root"
pivot_root . old
cd /
umount -l /old
# Every path below is in the private root, and all changes go to its tmpfs.
[ -e /.layers/etc ]
ip link set lo up
rm -rf /etc/systemd/system/* /usr/lib/systemd/system/*.wants /usr/lib/systemd/system-generators/* /etc/fstab /etc/machine-id
rm -rf /etc/lictor /etc/consul.d
tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
ln -s /dev/null /etc/systemd/system/systemd-remount-fs.service
ln -s /dev/null /etc/systemd/system/systemd-journald-audit.socket
cat >/usr/lib/systemd/system/lictor.service
exec setpriv --bounding-set=-sys_module,-sys_time,-sys_boot,-sys_rawio,-syslog,-audit_control,-audit_read \
  env -i container=other /usr/lib/systemd/systemd --unit=systemd-journald.service </dev/null
"""


class Failure(Exception):
    """A broken expectation."""


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise Failure(f"{what}: {found!r} instead of {wanted!r}")


def until(what: str, holds: Callable[[], object], timeout: float = 30, interval: float = 0.02) -> None:
    """Waits for a condition. A failed request or command counts as a condition that does not hold yet."""
    deadline = time.monotonic() + timeout
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError, Failure):
            if holds():
                return
        time.sleep(interval)
    raise Failure(f"timed out waiting until {what}")


class Container:
    """A running systemd. `pid` is its process ID on the host."""

    def __init__(self, name: str, pid: int) -> None:
        self.name = name
        self.pid = pid

    def command(self, *words: str) -> list[str]:
        """Returns a command line that runs a program as root in the container, with an otherwise empty environment."""
        return ["nsenter", f"--target={self.pid}", "--all", "env", "-i", "--chdir=/root", f"PATH={PATH}", *words]

    def run(self, script: str, stdin: bytes = b"") -> bytes:
        """Runs shell commands and returns their output. Raises `Failure` at the first command that fails."""
        done = subprocess.run(self.command("bash", "-ec", script), input=stdin, capture_output=True, timeout=180, check=False)
        if done.returncode:
            output = (done.stdout + done.stderr).decode(errors="replace")
            raise Failure(f"{self.name}: status {done.returncode}\n{script}\n{output}")
        return done.stdout

    def write(self, path: str, content: str | bytes, mode: int = 0o644) -> None:
        self.run(f"install -D -m {mode:o} /dev/stdin {path}", content.encode() if isinstance(content, str) else content)


def remove_group(group: Path) -> bool:
    for directory, _, _ in os.walk(group, topdown=False):
        os.rmdir(directory)
    return True


@contextlib.contextmanager
def boot(name: str, programs: Mapping[str, Path]) -> Iterator[Container]:
    """Boots a container that has the programs in /usr/bin. All of its processes end with the block."""
    # Without a handler, SIGTERM would skip the cleanup, and leave the cgroup behind.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    hierarchy = subprocess.check_output(["findmnt", "-n", "-o", "TARGET", "-t", "cgroup2"], text=True).splitlines()[0]
    group = Path(hierarchy, f"lictor-{os.getpid()}-{name}")
    unit = Path(__file__).resolve().parents[1] / "cli/packaging/lictor.service"
    pairs = [word for program, file in programs.items() for word in (program, str(file.resolve(strict=True)))]

    enter = ["setpriv", "--pdeathsig=KILL", "sh", "-c", 'echo 0 >"$0" && exec "$@"', str(group / "cgroup.procs")]
    unshare = ["unshare", "--net", "--mount", "--uts", "--ipc", "--cgroup", "--pid", "--fork", "--kill-child"]
    with tempfile.TemporaryDirectory() as root, unit.open() as stdin:
        group.mkdir()
        process = subprocess.Popen([*enter, *unshare, "bash", "-c", BOOT, "boot", root, *pairs], stdin=stdin)
        try:
            # systemd creates this scope, so the process in it has already left the host's root directory.
            members = group / "init.scope/cgroup.procs"
            until(f"systemd runs on {name}", lambda: process.poll() is not None or members.read_text(), timeout=90)
            expect(f"the exit status of systemd on {name}", process.poll(), None)
            container = Container(name, int(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text()))
            until(f"{name} has booted", lambda: container.run("systemctl is-active systemd-journald"), timeout=90, interval=0.1)
            yield container
        finally:
            process.kill()
            process.wait()
            until(f"all processes of {name} have ended", partial(remove_group, group))
