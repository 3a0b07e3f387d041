"""Steers the requests of Schemathesis, and compares each response with the description. `.ci/openapi` loads this file."""

import json
import os
import urllib.parse
import zlib
from typing import Any

import schemathesis
from agents import ADDRESS
from hypothesis import strategies
from openapi_responses import Response, problems
from openapi_tour import by_longest_start

# The names of the objects that the agent holds, by the start of their paths.
NAMES = json.loads(os.environ["OPENAPI_NAMES"])
# The fields that make an agent connect somewhere. Each gets the address of the agent itself.
TARGETS = {
    **dict.fromkeys(("http", "jwksurl", "oidcdiscoveryurl"), f"http://{ADDRESS}:8500/"),
    **dict.fromkeys(("tcp", "udp", "grpc", "h2ping"), f"{ADDRESS}:8500"),
}
# Random strings are hardly ever durations. These include the shortest and the longest ones.
DURATIONS = ("1ns", "1ms", "10s", "1m30s", "2h", "0s", "-1s", "2562047h47m16.854775807s", "-2562047h47m16.854775808s")


def aimed_at_agent(value: Any) -> Any:
    """Returns a body in which all addresses of checks and key sets are the agent's own."""
    if isinstance(value, list):
        return [aimed_at_agent(item) for item in value]
    if not isinstance(value, dict):
        return value
    result = {}
    for name, field in value.items():
        target = TARGETS.get(str(name).lower().replace("_", ""))
        result[name] = target if target and field and isinstance(field, str) else aimed_at_agent(field)
    return result


def before_call(_context: object, case: Any, **_options: object) -> None:
    # Random names and datacenters do not exist, so three of four requests use existing ones instead.
    if zlib.crc32(ascii((case.path_parameters, case.query, case.body)).encode()) % 4:
        name = by_longest_start(NAMES, case.operation.path.removeprefix("/v1/"))
        case.path_parameters = dict.fromkeys(case.path_parameters or {}, name)
        case.query = {name: value for name, value in (case.query or {}).items() if name != "dc"}
    # No request may block.
    if {"index", "hash"} & set(case.query or {}) or case.operation.path.startswith("/v1/exec/output/"):
        case.query = {**(case.query or {}), "wait": "1ms"}
    case.body = aimed_at_agent(case.body)


def matches_description(_context: object, response: Any, _case: object) -> None:
    with open(os.environ["OPENAPI_STATUSES"], "a") as statuses:
        print(response.status_code, file=statuses)
    url = urllib.parse.urlsplit(response.request.url)
    headers = {name.lower(): values[0] for name, values in response.headers.items()}
    found = problems(Response(response.request.method, url.path, response.status_code, headers, response.content))
    if found:
        raise AssertionError("; ".join(found))


schemathesis.openapi.format("go-duration", strategies.sampled_from(DURATIONS))
schemathesis.hook(before_call)
schemathesis.check(matches_description)
