"""Reads the product's tables of routes, parameters, DNS names and settings.

The tables of the checkout are merged with those of the release, so that the removal of a row is noticed too.
"""

import re
import subprocess
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from binaries import Binary
from shared import CHECKOUT

HTTP_PAGE = "docs/reference/http.md"
READS = ("dc", "stale", "consistent", "index", "wait")
QUOTED = re.compile(r"`([^`]+)`")
ROUTE = re.compile(r"\[`([A-Z, ]+) /v1/([^`]*)`\]\([^)]*\)(.*)")
# A parameter that the source reads, whether or not a page lists it.
PARAMETER_IN_SOURCE = re.compile(r'\bparams\s*\.(?:has|first|all|text|number)\("([a-z][a-z_-]+)"')


@dataclass(frozen=True)
class Route:
    method: str
    # The path below `/v1/`, such as `kv/<key>`.
    template: str
    parameters: frozenset[str]
    is_supported: bool

    def __str__(self) -> str:
        return f"{self.method} {self.template}"


@dataclass(frozen=True)
class Setting:
    # A key such as `ports.http`, or an option of `lictor agent` such as `-http-port`.
    name: str
    # The type as the reference spells it. Ignored and rejected settings have none.
    kind: str
    default: str
    section: str


def released_page(release: Binary, path: str) -> str:
    """Returns a file of the release's commit, or "" if the checkout lacks that commit."""
    if not release.revision:
        return ""
    command = ["git", "-C", str(CHECKOUT), "show", f"{release.revision}:{path}"]
    try:
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout
    except FileNotFoundError:
        return ""


def rows(path: str, release: Binary) -> Iterator[tuple[str, list[str]]]:
    """Yields the heading and the cells of each table row on a page, first of the checkout and then of the release."""
    for page in [(CHECKOUT / path).read_text(), released_page(release, path)]:
        heading = ""
        for line in page.splitlines():
            if line.startswith("#"):
                heading = line.lstrip("# ")
            elif line.startswith("| "):
                yield heading, [cell.strip() for cell in re.split(r"(?<!\\)\|", line)[1:-1]]


def consul_parameters() -> list[tuple[str, str, list[str]]]:
    """Returns the method, the start of the path and the names in each row of the table of Consul's parameters.

    This table also has the parameters that Lictor refuses or ignores.
    """
    source = (CHECKOUT / "http/api/src/translate/parameter_tests.rs").read_text()
    table = source.split('const CONSUL: &str = "')[1].split('";')[0]
    split = (row.split() for row in table.strip().splitlines())
    return [
        (method, start, [name.lstrip("!~") for name in names if name != "reads"]) for method, start, *names in split
    ]


def routes(release: Binary) -> list[Route]:
    consul = consul_parameters()
    found: dict[tuple[str, str], Route] = {}
    for heading, cells in rows(HTTP_PAGE, release):
        if not (row := ROUTE.fullmatch(cells[0])):
            continue
        template = row[2]
        for method in row[1].split(", "):
            names = {*QUOTED.findall(row[3]), *(READS if "*reads*" in row[3] else ())}
            names.update(
                next((own for m, start, own in consul if m in (method, "*") and template.startswith(start)), ())
            )
            key = (method, without_placeholder(template))
            first = found.get(key, Route(method, template, frozenset(), heading != "Unsupported features"))
            found[key] = Route(method, first.template, first.parameters | names, first.is_supported)
    return list(found.values())


def lacking_routes(release: Binary, candidates: Iterable[str]) -> set[str]:
    """Returns the candidates, such as `GET kv/<key>`, that the release's table lacks, if that table is available."""
    listed = {
        without_placeholder(f"{method} {row[2]}")
        for row in ROUTE.finditer(released_page(release, HTTP_PAGE))
        for method in row[1].split(", ")
    }
    return {route for route in candidates if listed and without_placeholder(route) not in listed}


def without_placeholder(route: str) -> str:
    """Removes the name of a placeholder, which may differ between releases."""
    return re.sub("<[^>]*>", "<>", route)


def parameters(release: Binary) -> list[str]:
    """Returns the name of every query parameter that any route implements, refuses or ignores."""
    names = {name for route in routes(release) for name in route.parameters}
    for heading, cells in rows(HTTP_PAGE, release):
        if heading == "Parameters":
            names.update(QUOTED.findall(cells[0]))
    for folder in ("http/api/src", "http/server/src"):
        for file in (CHECKOUT / folder).rglob("*.rs"):
            names.update(PARAMETER_IN_SOURCE.findall(file.read_text().split("mod tests {")[0]))
    return sorted(names)


def rejected_fields() -> list[str]:
    """Returns the fields of request bodies that Consul knows and Lictor may reject."""
    page = (CHECKOUT / HTTP_PAGE).read_text()
    listed = page.split("fields are rejected when set:")[1].split("\n#")[0]
    return sorted(set(QUOTED.findall(listed)))


def dns_names(release: Binary) -> list[str]:
    """Returns the forms of DNS names, such as `[<tag>.]<service>.service[.<dc>].consul`."""
    quoted = (name for _, cells in rows("docs/guide/dns.md", release) for name in QUOTED.findall(cells[0]))
    return sorted({name for name in quoted if name.endswith("consul")})


def settings(release: Binary) -> list[Setting]:
    found: dict[str, Setting] = {}
    for heading, cells in rows("docs/reference/configuration.md", release):
        is_typed = len(cells) == 4
        if (
            is_typed
            or heading in ("Ignored settings", "Rejected settings")
            or heading.startswith("Command-line options")
        ):
            kind, default = cells[1:3] if is_typed else ("", "")
            for spelled in QUOTED.findall(cells[0]):
                name = spelled.partition("=")[0]
                found.setdefault(name, Setting(name, kind, default, heading))
    return list(found.values())
