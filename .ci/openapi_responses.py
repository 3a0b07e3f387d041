"""Compares responses with docs/reference/openapi.json.

The comparison is stricter than the description, which leaves room for later releases: a response may have no field,
status or `X-` header that the description lacks.
"""

import functools
import json
import posixpath
import urllib.parse
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from jsonschema import Draft202012Validator
from jsonschema.exceptions import best_match

FILE = Path(__file__).resolve().parents[1] / "docs/reference/openapi.json"
DESCRIPTION = json.loads(FILE.read_text())
# The headers that do not depend on the operation.
GENERAL_HEADERS = {
    *("x-content-type-options", "x-accel-buffering"),
    *("x-consul-default-acl-policy", "x-consul-translate-addresses"),
}


@dataclass(frozen=True)
class Response:
    method: str
    # The path and query of the request.
    target: str
    status: int
    # The headers, by lowercase name.
    headers: dict[str, str]
    body: bytes


def closed(schema: Any) -> Any:
    """Returns a schema that forbids the fields that it does not name."""
    return schema | {"additionalProperties": False} if "properties" in schema else schema


@functools.cache
def validator(schema: str) -> Any:
    schemas = {name: closed(it) for name, it in DESCRIPTION["components"]["schemas"].items()}
    root = json.loads(schema) | {"components": {"schemas": schemas}}
    return Draft202012Validator(root, format_checker=Draft202012Validator.FORMAT_CHECKER)


def violations(schema: Any, value: object) -> Iterator[str]:
    """Yields the most relevant way in which a value violates a schema, if there is one."""
    if error := best_match(validator(json.dumps(schema)).iter_errors(value)):
        yield f"{error.json_path}: {error.message[-300:]}"


def resolved(item: Any) -> Any:
    """Follows a reference to a component."""
    if "$ref" not in item:
        return item
    section, name = item["$ref"].split("/")[2:]
    return DESCRIPTION["components"][section][name]


def operations_of(path: str) -> dict[str, tuple[str, Any]]:
    """Returns the template and operation for each method of a path. As in the agent, the longest prefix decides."""
    matches = []
    for template, methods in DESCRIPTION["paths"].items():
        start, brace, rest = template.partition("{")
        end = rest.partition("}")[2]
        if path.startswith(start) and path[len(start) :].endswith(end) if brace else path == template:
            matches.append((len(start), len(end), template, methods))
    longest = [match for match in sorted(matches) if match[0] == max(matches)[0]]
    return {method.upper(): (template, it) for *_, template, methods in longest for method, it in methods.items()}


def problems(response: Response) -> list[str]:
    """Returns the ways in which a response differs from the description."""
    path = urllib.parse.unquote(response.target.partition("?")[0])
    operations = operations_of(path)
    if response.method in operations:
        return list(operation_problems(operations[response.method][1], response))
    if not operations:
        is_canonical = posixpath.normpath(path).lstrip("/") == path.strip("/") and not operations_of(f"{path}/")
        allowed = (400, 404) if is_canonical else (301, 400)
        is_expected = response.status in allowed or not path.startswith("/v1/")
        return [] if is_expected else ["the description lacks the path"]
    if response.status == 405:
        return []
    # Some routes serve unlisted methods like a listed one.
    return min((list(operation_problems(operation, response)) for _, operation in operations.values()), key=len)


def operation_problems(operation: Any, response: Response) -> Iterator[str]:
    if str(response.status) not in operation["responses"]:
        yield "the description lacks the status"
        return
    described = resolved(operation["responses"][str(response.status)])
    yield from header_problems(operation, described, response)
    if response.method != "HEAD":
        yield from body_problems(described.get("content", {}), response)


def header_problems(operation: Any, described: Any, response: Response) -> Iterator[str]:
    headers = {name.lower(): resolved(header)["schema"] for name, header in described.get("headers", {}).items()}
    for name in headers.keys() & response.headers.keys():
        text = response.headers[name]
        value = text if headers[name]["type"] == "string" else json.loads(text)
        yield from (f"header {name}: {violation}" for violation in violations(headers[name], value))
    if response.status == 200:
        unknown = {name for name in response.headers if name.startswith("x-")} - headers.keys() - GENERAL_HEADERS
        yield from (f"the description lacks the header {name}" for name in sorted(unknown))
        parameters = {resolved(parameter)["name"] for parameter in operation["parameters"]}
        if {"index", "wait"} <= parameters and "x-consul-index" not in response.headers:
            yield "the response of a blocking query lacks X-Consul-Index"


def body_problems(content: Any, response: Response) -> Iterator[str]:
    media_type = response.headers.get("content-type", "").partition(";")[0]
    if not media_type and not response.body:
        if any("schema" in described for described in content.values()):
            yield "the body is empty"
    elif media_type not in content:
        yield f"the description lacks the content type {media_type!r}"
    elif media_type == "application/json":
        yield from violations(content[media_type].get("schema", {}), json.loads(response.body))
    elif media_type == "application/x-ndjson":
        for line in response.body.splitlines():
            yield from violations(content[media_type]["schema"], json.loads(line))
