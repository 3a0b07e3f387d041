"""Memory of an idle server, and of one with many keys: after writing them, and after a restart."""

import os
import re
import time

from . import load, report
from .programs import Site, until

# Keys of 12 bytes, and the size of their values.
ROWS = [(1_000_000, 128), (250_000, 1), (250_000, 128), (250_000, 1024)]
# The time in which the allocator gives back what was freed.
REST = 5


def rested(server, field="VmRSS"):
    time.sleep(REST)
    return server.memory(field)


def restart(server, last):
    """Kills a server, and returns the seconds until it has its last key again."""
    server.kill()
    began = time.monotonic()
    server.start()
    until("the server has its keys again", lambda: server.ask("GET", f"/v1/kv/key/{last:08}"))
    return time.monotonic() - began


def run(options):
    for binary in options.lictor:
        with Site() as site:
            (server,) = site.servers(binary)
            print(f"\n{os.path.relpath(binary)}, idle: {rested(server, 'RssAnon'):.1f} MiB private (RssAnon), {server.memory():.1f} MiB resident")
        report.head("keys", "value", "keys and values", "after writing", "peak", "after a restart", "peak", "the restart takes", texts=0)
        for count, size in ROWS:
            if not re.search(options.only, f"{count:,} | {size:,} B"):
                continue
            with Site() as site:
                (server,) = site.servers(binary)
                load.put_keys(server, count, size)
                figures = [count * (12 + size) / 2**20, rested(server), server.memory("VmHWM")]
                seconds = restart(server, count - 1)
                figures += [rested(server), server.memory("VmHWM")]
                report.row(f"{count:,}", f"{size:,} B", *(f"{figure:,.0f} MiB" for figure in figures), f"{seconds:.1f} s")
