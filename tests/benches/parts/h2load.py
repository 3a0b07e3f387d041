"""Drives etcd's gRPC API and Lictor's HTTP API with h2load, and verifies that the requests succeed.

h2load sends the same body with every request, and a gRPC request has its key in the body. Both sides therefore write one key.
etcd stores a revision for each repetition of a value, but Lictor changes nothing, so wrk sends Lictor's PUTs with new values.
"""

import base64
import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Sequence

from .load import SERIAL_DIGITS, VALUE, Figures, puts, serial
from .programs import Program

WRITTEN_KEY, READ_KEY = "bench/0", "bench/one"
GRPC_HEADERS = ("-H", "content-type: application/grpc", "-H", "te: trailers")


def field(number: int, text: str) -> bytes:
    """Encodes a protobuf field of type `bytes`, whose length must fit into one byte."""
    assert len(text) < 128
    return bytes([number << 3 | 2, len(text)]) + text.encode()


def frame(message: bytes) -> bytes:
    """Prefixes a message with gRPC's compression flag and length."""
    return b"\0" + len(message).to_bytes(4, "big") + message


def execute(command: Sequence[str], body: bytes | None) -> bytes:
    """Runs h2load or nghttp with a request body, and returns its output."""
    with tempfile.NamedTemporaryFile() as file:
        file.write(body or b"")
        file.flush()
        data = [] if body is None else ["-d", file.name]
        return subprocess.run([*command, *data], check=True, capture_output=True, timeout=600).stdout


def h2load(url: str, flags: Sequence[str], body: bytes | None, seconds: int, warm_up: int = 0) -> tuple[Figures, int, int]:
    """Returns the rate, the number of responses and the total size of their bodies. Exits if a request fails at the HTTP level."""
    output = execute(["h2load", "-t1", f"-D{seconds}", f"--warm-up-time={warm_up}", *flags, url], body).decode()
    summary = re.search(r"([\d.]+) req/s.* (\d+) succeeded, 0 failed, 0 errored.* 0 3xx, 0 4xx, 0 5xx.*\((\d+)\) data", output, re.DOTALL)
    if not summary or not int(summary[2]):
        sys.exit(f"requests to {url} have failed:\n{output}")
    return Figures(float(summary[1])), int(summary[2]), int(summary[3])


def credentials(server: Program) -> list[str]:
    """Returns the options with which wrk, h2load and nghttp send the program's headers."""
    return [word for name, value in server.headers.items() for word in ("-H", f"{name}: {value}")]


def http_put(server: Program, connections: int, seconds: int, warm_up: int = 0) -> Figures:
    """Measures PUT. wrk verifies each status, and the key must have a value of this run afterwards."""
    first = serial()
    prefix = f"{server.url}/v1/kv/{WRITTEN_KEY.removesuffix('0')}"
    figures = puts(prefix, connections, seconds, keys=1, flags=credentials(server), warm_up=warm_up)
    value = server.ask("GET", f"/v1/kv/{WRITTEN_KEY}?raw") or b""
    if len(value) != len(VALUE) or not value[-SERIAL_DIGITS:].isdigit() or int(value[-SERIAL_DIGITS:]) <= first:
        sys.exit(f"Lictor has stored the wrong value: {value!r}")
    return figures


def http_get(server: Program, query: str, connections: int, seconds: int, warm_up: int = 0) -> Figures:
    """Measures GET. Each response must be as long as a sample that contains the value."""
    path = f"/v1/kv/{READ_KEY}{query}"
    sample = server.ask("GET", path) or b""
    if encoded(VALUE).encode() not in sample:
        sys.exit(f"Lictor's response to a GET lacks the value: {sample!r}")
    figures, responses, size = h2load(server.url + path, ["--h1", f"-c{connections}", *credentials(server)], None, seconds, warm_up)
    if size < responses * len(sample):
        sys.exit(f"Lictor answered {responses} GETs with {size} bytes, but a successful response has {len(sample)} bytes")
    return figures


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def fill(server: Program) -> None:
    """Writes the keys that Lictor holds during the benchmark, through etcd's JSON gateway."""
    keys = [READ_KEY, *(f"bench/{number}" for number in range(10_000))]
    for first in range(0, len(keys), 128):
        writes = [{"requestPut": {"key": encoded(key), "value": encoded(VALUE)}} for key in keys[first : first + 128]]
        if not server.ask("POST", "/v3/kv/txn", {"success": writes}):
            sys.exit("etcd rejected a transaction that writes the initial keys")


def written_revision(server: Program) -> int:
    """Returns the revision at which the written key last changed. Exits if the key has the wrong value."""
    (entry,) = json.loads(server.ask("POST", "/v3/kv/range", {"key": encoded(WRITTEN_KEY)}))["kvs"]
    if entry.get("value") != encoded(VALUE):
        sys.exit(f"etcd has stored the wrong value: {entry}")
    return int(entry["mod_revision"])


def grpc_put(server: Program, connections: int, streams: int, seconds: int, warm_up: int = 0) -> Figures:
    """Measures Put. A gRPC error has HTTP status 200, so the revision must also advance once per response."""
    before = written_revision(server)
    body = frame(field(1, WRITTEN_KEY) + field(2, VALUE))
    flags = [f"-c{connections}", f"-m{streams}", *GRPC_HEADERS, *credentials(server)]
    figures, responses, _ = h2load(f"{server.url}/etcdserverpb.KV/Put", flags, body, seconds, warm_up)
    if (advanced := written_revision(server) - before) < responses:
        sys.exit(f"etcd answered {responses} Puts, but its revision advanced by only {advanced}")
    return figures


def grpc_range(server: Program, is_stale: bool, connections: int, streams: int, seconds: int, warm_up: int = 0) -> Figures:
    """Measures Range. A gRPC error has no body, so each response must be as long as a sample that contains the value."""
    url = f"{server.url}/etcdserverpb.KV/Range"
    # Field 7 is `serializable`. Without it, a Range is linearizable.
    body = frame(field(1, READ_KEY) + (bytes([7 << 3, 1]) if is_stale else b""))
    sample = execute(["nghttp", *GRPC_HEADERS, *credentials(server), url], body)
    if VALUE.encode() not in sample:
        sys.exit(f"etcd's response to a Range lacks the value: {sample!r}")
    figures, responses, size = h2load(url, [f"-c{connections}", f"-m{streams}", *GRPC_HEADERS, *credentials(server)], body, seconds, warm_up)
    # The body of a response in flight can arrive before the warm-up ends, and its trailers afterwards.
    if size < (responses - (connections * streams if warm_up else 0)) * len(sample):
        sys.exit(f"etcd answered {responses} Ranges with {size} bytes, but a successful response has {len(sample)} bytes")
    return figures
