"""Sends requests: as many as a program answers in some time, or a given number."""

import concurrent.futures
import dataclasses
import itertools
import json
import re
import socket
import statistics
import subprocess
import sys
import tempfile
import time

VALUE = "v" * 64
# Writing a key's current value changes nothing, so each measured write carries a serial number of this many digits.
SERIAL_DIGITS = 16
# The requests are made once, except for that number, so that wrk leaves the processors to what is measured.
PUTS = """
local heads, count, serial, n = {}, %(keys)d, %(serial)d, 0
init = function()
  local headers = wrk.headers
  headers["Content-Type"] = "application/x-www-form-urlencoded"
  for key = 0, count - 1 do heads[key] = wrk.format("PUT", wrk.path .. key, headers, "%(body)s"):sub(1, -1 - %(digits)d) end
end
request = function()
  n = (n + 7919) %% count
  serial = serial + 1
  return heads[n] .. string.format("%%.0f", serial)
end
"""
# wrk has no warm-up, so this addition to a script prints the rate of the requests that follow one.
WARM_UP = """
local ffi = require("ffi")
ffi.cdef("int clock_gettime(int clock, long *time);")
local time, next_request, first, thread = ffi.new("long[2]"), request
counted, elapsed = 0, 0
setup = function(created) thread = created end
request = function()
  ffi.C.clock_gettime(1, time)
  local now = tonumber(time[0]) + tonumber(time[1]) / 1e9
  first = first or now + %d
  if now > first then counted, elapsed = counted + 1, now - first end
  return next_request()
end
done = function() print(string.format("Warm/sec: %%f", thread:get("counted") / math.max(thread:get("elapsed"), 1e-9))) end
"""
MILLISECONDS = {"us": 0.001, "ms": 1, "s": 1000}


@dataclasses.dataclass
class Figures:
    """Requests a second, and their latency in milliseconds."""

    rate: float
    p50: float = 0
    p99: float = 0


def wrk(url, connections, seconds, *flags, before=(), arguments=()):
    command = [*before, "wrk", "-t1", f"-c{connections}", f"-d{seconds}s", "--timeout=10s", "--latency", *flags, url, *arguments]
    output = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    if "Non-2xx" in output or "Socket errors" in output:
        sys.exit(f"requests have failed:\n{output}")
    latencies = (re.search(rf" {share}%\s+([\d.]+)(\w+)", output) for share in (50, 99))
    rate = re.search(r"Warm/sec: ([\d.]+)", output) or re.search(r"Requests/sec:\s*([\d.]+)", output)
    return Figures(float(rate[1]), *(float(it[1]) * MILLISECONDS[it[2]] for it in latencies))


def serial() -> int:
    """Returns the time in microseconds, which exceeds the serial numbers of all earlier writes."""
    return time.time_ns() // 1000


def new_value() -> bytes:
    """Returns a value as long as VALUE that no earlier write has had."""
    return f"{VALUE[:-SERIAL_DIGITS]}{serial()}".encode()


def puts(prefix, connections, seconds, body=VALUE, before=(), keys=10_000, flags=(), warm_up=0):
    """Writes a new value to the keys whose URLs begin with a prefix, one after the other."""
    with tempfile.NamedTemporaryFile("w", suffix=".lua") as script:
        script.write(PUTS % {"keys": keys, "serial": serial(), "body": body, "digits": SERIAL_DIGITS})
        script.write(WARM_UP % warm_up if warm_up else "")
        script.flush()
        return wrk(prefix, connections, warm_up + seconds, "-s", script.name, *flags, before=before)


def put_all(program, count, request, connections=64):
    """Sends so many PUTs, of the path and the body that `request` gives for each number. Returns the seconds that it took."""

    headers = "".join(f"{name}: {value}\r\n" for name, value in program.headers.items())

    def encode(number):
        path, body = request(number)
        body = json.dumps(body) if isinstance(body, dict) else body
        return f"PUT {path} HTTP/1.1\r\nHost: {program.address}\r\n{headers}Content-Length: {len(body)}\r\n\r\n{body}"

    def send(first):
        numbers = iter(range(first, count, connections))
        with socket.create_connection((program.address, program.port)) as stream:
            # An agent takes the requests of a connection one after the other, however many have arrived.
            while batch := [encode(number) for number in itertools.islice(numbers, 200)]:
                stream.sendall("".join(batch).encode())
                answers = b""
                while answers.count(b"HTTP/1.1 ") < len(batch) or not answers.rstrip().endswith(b"true"):
                    # Woken for each answer, this thread would take the agent's processor.
                    time.sleep(0.02)
                    more = stream.recv(1 << 20)
                    answers += more
                    if not more or re.search(rb"HTTP/1.1 [^2]", answers):
                        sys.exit(f"a PUT has failed: {answers[-500:]!r}")

    began = time.monotonic()
    with concurrent.futures.ThreadPoolExecutor(connections) as threads:
        list(threads.map(send, range(connections)))
    return time.monotonic() - began


def put_keys(program, count, size):
    """Writes so many keys of 12 bytes, with values of a size. Returns the seconds that it took."""
    return put_all(program, count, lambda number: (f"/v1/kv/key/{number:08}", "v" * size))


def registration(node, service, instance="", status="passing", output="", **fields):
    """Returns the path and the body that register an instance of a service with a check."""
    instance = instance or service
    check = {"Name": f"check-{instance}", "ServiceID": instance, "Status": status, "Output": output}
    body = {"Node": node, "Address": "10.0.0.1", "Service": {"ID": instance, "Service": service, **fields}, "Check": check}
    return "/v1/catalog/register", body


def latency(program, path, times=21):
    """Returns the median time of a GET in milliseconds, and the size of its answer."""
    connection, taken = program.connect(), []
    for _ in range(times):
        began = time.monotonic()
        connection.request("GET", path)
        answer = connection.getresponse()
        size = len(answer.read())
        taken.append((time.monotonic() - began) * 1000)
        if answer.status != 200:
            sys.exit(f"GET {path} was answered with {answer.status}")
    connection.close()
    return statistics.median(taken), size
