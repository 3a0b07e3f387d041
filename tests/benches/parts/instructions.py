"""Instructions of a server for one request, by callgrind.

"counting" is the share of the functions that count for the metrics, with all that they call. What the compiler has inlined into their
callers shows only in the difference between two builds.
"""

import ctypes
import os
import re
import socket
import struct
import subprocess
import sys

from . import load, report
from .programs import Site, need

REQUESTS = 3000
QUESTION = b"\0\1\0\0\0\1\0\0\0\0\0\0\3one\4node\6consul\0\0\1\0\1"
COUNTING = re.compile(r"agent::metrics::|statistics::Observer|dns::counts::|timer::Timer")
CALLGRIND = ("valgrind", "-q", "--tool=callgrind", "--compress-strings=no", "--callgrind-out-file=profile")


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


def cells(binary):
    with Site() as site, socket.socket(type=socket.SOCK_DGRAM) as dns:
        (server,) = site.servers(binary, before=CALLGRIND)
        server.ask("PUT", "/v1/catalog/register", {"Node": "one", "Address": "10.0.0.1"})
        api = server.connect()
        dns.connect((server.address, 8600))

        def ask(method, body=None):
            api.request(method, "/v1/kv/bench/one", body)
            api.getresponse().read()

        kinds = (lambda: ask("GET"), lambda: ask("PUT", load.new_value()), lambda: dns.send(QUESTION) and dns.recv(512))
        for number, request in enumerate(kinds, 1):
            for control in ("--zero", "--dump"):
                for _ in range(REQUESTS):
                    request()
                subprocess.run(["callgrind_control", control, str(server.process.pid)], check=True, capture_output=True)
            total, counting = counted(site.folder / f"profile.{number}")
            yield from (report.number(total / REQUESTS), f"{counting / total * 100:.1f} %")


def run(options):
    need("valgrind")
    hide_auxiliary_vector()
    report.head("binary", "GET of a key", "counting", "PUT", "counting", "DNS question", "counting")
    for binary in options.lictor:
        report.row(os.path.relpath(binary), *cells(binary))
