"""Runs the check in Linux namespaces, so that it reaches no network and leaves no process behind."""

import ctypes
import fcntl
import os
import socket
import struct
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

Result = TypeVar("Result")

MARKER = "LICTOR_BEHAVIOR_ISOLATED"
CLONE_NEWNS = 0x00020000
CLONE_NEWNET = 0x40000000
SIOCSIFFLAGS = 0x8914
IFF_UP = 1


def enter() -> None:
    """Restarts this program as the first process of new namespaces. Exits if the system allows none.

    The kernel kills all other processes of a PID namespace when its first process ends.
    """
    if os.environ.pop(MARKER, "") and os.getpid() == 1:
        return
    unshare = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child"]
    if os.geteuid() != 0:
        unshare.append("--map-root-user")
    try:
        refusal = subprocess.run([*unshare, "true"], capture_output=True, text=True, check=False)
    except FileNotFoundError:
        sys.exit("NOT CHECKED: unshare is missing; install util-linux")
    if refusal.returncode != 0:
        sys.exit(
            f"NOT CHECKED: cannot enter a network namespace; run as root or allow user namespaces\n{refusal.stderr}"
        )
    os.execvpe("unshare", [*unshare, sys.executable, "-B", *sys.argv], {**os.environ, MARKER: "1"})


def run_apart(folder: Path, job: Callable[[], Result]) -> Result:
    """Moves this process to its own loopback network and an empty `folder` in memory, and runs `job` there.

    All jobs can therefore use the same addresses and paths, and their answers need no translation.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.unshare(CLONE_NEWNET | CLONE_NEWNS) or libc.mount(
        b"tmpfs", bytes(folder), b"tmpfs", ctypes.c_ulong(0), None
    ):
        raise OSError(ctypes.get_errno(), "cannot create the namespaces of a job")
    with socket.socket() as control:
        fcntl.ioctl(control, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))
    os.chdir(folder)
    # A token, an address or a proxy in the caller's environment would change what commands do.
    os.environ.clear()
    os.environ.update(PATH=os.defpath, HOME=str(folder), TMPDIR=str(folder))
    return job()
