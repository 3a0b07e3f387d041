#!/usr/bin/env python3
"""Instructions for one request, by callgrind, and the private memory of an idle server: instructions.py BINARY...

Prints a row for each release build, so that two can be compared. "counting" is the share of the functions that count for the metrics,
with all that they call. What the compiler has inlined into their callers shows only in the difference between two builds.
"""

import contextlib
import ctypes
import http.client
import os
import pathlib
import re
import socket
import struct
import subprocess
import sys
import tempfile
import time

ADDRESS = "127.0.40.9"
REQUESTS = int(os.environ.get("REQUESTS", "3000"))
QUESTION = b"\0\1\0\0\0\1\0\0\0\0\0\0\3one\4node\6consul\0\0\1\0\1"
COUNTING = re.compile(r"agent::metrics::|statistics::Observer|dns::counts::|timer::Timer")


def hide_auxiliary_vector():
    """Has prctl(PR_GET_AUXV) fail in this process and its children, as before Linux 6.4. For x86-64.

    rustix finds the vDSO by that call, and valgrind, which unmaps the vDSO, corrects only /proc/self/auxv: the agent would crash at its
    first look at the clock.
    """
    load, unless_equal, give = 0x20, 0x15, 0x06
    rules = [(load, 0, 0, 0), (unless_equal, 0, 3, 157), (load, 0, 0, 16), (unless_equal, 0, 1, 0x41555856)]
    rules += [(give, 0, 0, 0x00050016), (give, 0, 0, 0x7FFF0000)]  # EINVAL; allow
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *rule) for rule in rules))
    prctl, no_new_privileges, seccomp = ctypes.CDLL(None).prctl, 38, 22
    if prctl(no_new_privileges, 1, 0, 0, 0) or prctl(seccomp, 2, struct.pack("HP", len(rules), ctypes.addressof(code))):
        sys.exit("the system takes no seccomp filter")


def ask(connection, method, path):
    connection.request(method, f"/v1/{path}", b"v" * 64 if method == "PUT" else None)
    answer = connection.getresponse()
    return answer.status, answer.read()


@contextlib.contextmanager
def server(folder, *command):
    """Runs a server, and gives its process ID and a connection to it once it leads."""
    options = ["-server", "-bootstrap", "-node=one", f"-data-dir={folder}/data", f"-bind={ADDRESS}", f"-client={ADDRESS}"]
    process = subprocess.Popen([*command, "agent", *options], cwd=folder, stdout=subprocess.DEVNULL)
    try:
        while process.poll() is None:
            with contextlib.closing(http.client.HTTPConnection(ADDRESS, 8500)) as connection:
                try:
                    is_ready = ask(connection, "PUT", "kv/a")[0] == 200
                except OSError:
                    is_ready = False
                if is_ready:
                    yield process.pid, connection
                    return
            time.sleep(0.2)
        sys.exit(f"{command} has ended")
    finally:
        process.kill()
        process.wait()


def counted(profile):
    """Returns all instructions of a profile, and those of the calls from other functions to the ones that count."""
    total, counting, caller, callee = 0, 0, "", ""
    lines = iter(profile.read_text().splitlines())
    for line in lines:
        key, _, name = line.partition("=")
        if key == "fn":
            caller = name
        elif key == "cfn":
            callee = name
        elif key == "calls":
            cost = next(lines).split()
            counting += int(cost[1]) if len(cost) > 1 and COUNTING.search(callee) and not COUNTING.search(caller) else 0
        elif line.startswith("totals:"):
            total = int(line.split()[1])
    return total, counting


def row(binary):
    with tempfile.TemporaryDirectory() as folder, server(folder, binary) as (pid, _):
        time.sleep(15)
        idle = re.search(r"RssAnon:\s*(\d+)", pathlib.Path(f"/proc/{pid}/status").read_text())[1]
    cells = [binary, f"{idle} KiB"]
    callgrind = ("valgrind", "-q", "--tool=callgrind", "--compress-strings=no", "--callgrind-out-file=profile", binary)
    with tempfile.TemporaryDirectory() as folder, server(folder, *callgrind) as (pid, api), socket.socket(type=socket.SOCK_DGRAM) as dns:
        dns.connect((ADDRESS, 8600))
        kinds = (lambda: ask(api, "GET", "kv/a"), lambda: ask(api, "PUT", "kv/a"), lambda: dns.send(QUESTION) and dns.recv(512))
        for number, request in enumerate(kinds, 1):
            for control in ("--zero", "--dump"):
                for _ in range(REQUESTS):
                    request()
                subprocess.run(["callgrind_control", control, str(pid)], check=True, capture_output=True)
            total, counting = counted(pathlib.Path(folder, f"profile.{number}"))
            cells.append(f"{total // REQUESTS}, counting {counting // REQUESTS} ({counting / total:.1%})")
    return cells


hide_auxiliary_vector()
# PR_SET_THP_DISABLE: with huge pages, memory would be counted in steps of 2 MiB.
ctypes.CDLL(None).prctl(41, 1, 0, 0, 0)
print("| binary | idle private memory | GET of a key | PUT | DNS question |\n|---|---|---|---|---|")
for path in sys.argv[1:]:
    print("| " + " | ".join(row(str(pathlib.Path(path).resolve()))) + " |", flush=True)
