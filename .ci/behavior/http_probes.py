"""Derives HTTP requests and DNS questions from the tables of routes, parameters and names."""

import json
import re
from collections.abc import Iterator
from dataclasses import replace

import tables
from binaries import Binary
from cluster import CLIENT, SERVER
from dns_client import TYPES
from fixture import ABSENT_ID, MANAGEMENT, SECRETS
from http_recipes import COMMON, NEUTRAL, OBJECTS, RECIPES, SCOPES, VALUES, Recipe
from probes import Phase, Probe, Question, Request
from tables import Route

PLACEHOLDER = re.compile("<[^>]*>")
SWITCH_VALUES = ("true", "", "false")
# The parameters of other routes that a write gets. A write refuses `unknown` and most others, which unit tests check.
FOREIGN_TO_WRITES = ("hash", "near", "pretty", "raw", "unknown", "wan")

DNS_LABELS = {
    "<node>": ("ext1", "ext3", CLIENT, "absent"),
    "<service>": ("web", "billing", "consul", "absent"),
    "<tag>": ("blue", "tcp"),
    "<query>": ("app", "@app-query@", "privatebilling", "failover", "absent"),
    "<hex>": ("c0000201",),
    "<dc>": ("dc1", "dc2", "absent"),
}
OTHER_DNS_NAMES = (
    "WEB.Service.Consul",
    "web.connect.consul",
    "web.virtual.consul",
    "web.service.other.ns.consul",
    "service.consul",
    "1.2.0.192.in-addr.arpa",
    "81.2.0.192.in-addr.arpa",
    "99.2.0.192.in-addr.arpa",
    "example.invalid",
)


def http_probes(release: Binary, gaps: list[str]) -> Iterator[Probe]:
    """Yields the probes of all routes. Adds to `gaps` each route that needs a recipe."""
    parameters = [*tables.parameters(release), "unknown"]
    fields = tuple(json.dumps({name: "other"}) for name in [*tables.rejected_fields(), "Unknown"])
    routes = tables.routes(release)
    gaps += [f"the recipe for {name} matches no route" for name in RECIPES.keys() - set(map(str, routes))]
    for route in routes:
        recipe = recipe_of(route)
        objects = objects_of(route, recipe) if recipe else ()
        if not recipe or not objects:
            gaps.append(f"{route} needs an entry in RECIPES of http_recipes.py")
            continue
        first = plain_probe(route, recipe, objects[0], list(SECRETS))
        if not recipe.is_slow and (route.is_supported or route.method == "GET"):
            singles = [*own_variations(route, recipe), *common_variations(route, recipe)]
            groups = foreign_groups(route, parameters)
            if isinstance(recipe.body, dict):
                groups[1] += fields
            first = replace(first, singles=tuple(dict.fromkeys([*first.singles, *singles])), groups=tuple(groups))
        yield replace(first, must_succeed=not recipe.fails)

        others = [plain_probe(route, recipe, name, narrow_tokens(route, recipe)) for name in objects[1:]]
        if recipe.also_at_server:
            others.append(plain_probe(route, recipe, objects[0], list(SECRETS), SERVER))
        # Some parameters apply only to listings, or only to a server.
        valid = [(recipe.token, f"{name}={values_of(name)[0]}") for name in sorted(route.parameters - COMMON.keys())]
        for other in others:
            yield other if recipe.area else replace(other, singles=(*other.singles, *valid))
        yield from (plain_probe(route, recipe, name, ["app"]) for name in absent_objects(objects[0]))


def plain_probe(route: Route, recipe: Recipe, name: str, tokens: list[str], node: str = CLIENT) -> Probe:
    return Probe(
        subject=str(route),
        action=Request(route.method, path_of(route, name), recipe.body, recipe.chunks, node),
        singles=tuple((token, "") for token in dict.fromkeys([recipe.token, *tokens])),
        groups=(),
        area=recipe.area,
        phase=recipe.phase or (Phase.WRITES if recipe.area else Phase.READS),
        detail=recipe.detail,
        must_succeed=False,
    )


def narrow_tokens(route: Route, recipe: Recipe) -> list[str]:
    """Returns the narrow tokens that may see or change a part of the route's objects."""
    if recipe.area:
        return ["app"]
    return ["auditor"] if route.template.startswith(("acl/", "operator/")) else ["services", "app"]


def recipe_of(route: Route) -> Recipe | None:
    if not route.is_supported:
        return Recipe(objects=("web",) if "<" in route.template else (), fails="the feature is not supported")
    return RECIPES.get(str(route), Recipe() if route.method == "GET" else None)


def objects_of(route: Route, recipe: Recipe) -> tuple[str, ...]:
    """Returns the values for the route's placeholder, or none if the placeholder is unknown."""
    placeholder = PLACEHOLDER.search(route.template)
    if not placeholder:
        return recipe.objects or ("",)
    return recipe.objects or OBJECTS.get(placeholder[0], ())


def absent_objects(stored: str) -> list[str]:
    """Returns names that resemble a stored object's name, but may select nothing."""
    name, mark, query = stored.partition("?")
    if name.startswith("@"):
        names = [ABSENT_ID, f"{name[:-1]}:prefix@"]
    elif len(name) == len(ABSENT_ID):
        names = [ABSENT_ID, name[:8]]
    elif name[:1].isalpha():
        names = [f"{name}-absent/" if name.endswith("/") else f"{name}-absent"]
    else:
        names = []
    return [f"{name}{mark}{query}" for name in names]


def path_of(route: Route, name: str) -> str:
    name, mark, query = name.partition("?")
    return PLACEHOLDER.sub(name, route.template) + mark + query


def values_of(parameter: str) -> tuple[str, ...]:
    return (*VALUES[parameter], "", "invalid") if parameter in VALUES else SWITCH_VALUES


def own_variations(route: Route, recipe: Recipe) -> Iterator[tuple[str, str]]:
    """Yields the tokens and values for the route's own parameters."""
    for name in sorted(route.parameters - COMMON.keys()):
        yield from ((recipe.token, f"{name}={value}") for value in values_of(name))
        # A filter can reveal each field that it tests.
        values = VALUES[name] if name == "filter" and route.is_supported else values_of(name)[:1]
        yield from ((token, f"{name}={value}") for token in narrow_tokens(route, recipe) for value in values)


def common_variations(route: Route, recipe: Recipe) -> Iterator[tuple[str, str]]:
    for name in sorted(common_names(route)):
        yield from ((recipe.token, variation) for variation in COMMON[name])
    # These reads take other paths through a client agent, each of which must apply the token's rules.
    for name in sorted(route.parameters & {"cached", "stale", "index"}):
        yield from ((token, COMMON[name][0]) for token in narrow_tokens(route, recipe))


def common_names(route: Route) -> set[str]:
    """Returns the names in `COMMON` that probably affect the route."""
    names = SCOPES | {"token"} | (route.parameters & COMMON.keys())
    return names | {"max_stale"} if "stale" in names else names


def foreign_groups(route: Route, parameters: list[str]) -> list[tuple[str, ...]]:
    """Returns the parameters that the route should ignore: with a valid value, with none, and with `false`."""
    others = [name for name in parameters if name not in route.parameters and name not in COMMON]
    if route.method != "GET" and route.template != "changes":
        others = [name for name in others if name in FOREIGN_TO_WRITES]
    common = [COMMON[name] for name in sorted(COMMON.keys() - common_names(route) - {"consistent"})]
    return [
        (*(f"{name}={values_of(name)[0]}" for name in others), *(variations[0] for variations in common)),
        (*(f"{name}=" for name in others), *NEUTRAL[0]),
        (*(f"{name}=false" for name in others), *NEUTRAL[1]),
    ]


def dns_questions(release: Binary, gaps: list[str]) -> Iterator[Question]:
    """Yields questions for all forms of names. Adds to `gaps` each form that has an unknown placeholder."""
    names = list(OTHER_DNS_NAMES)
    for form in tables.dns_names(release):
        if unknown := set(PLACEHOLDER.findall(form)) - DNS_LABELS.keys():
            gaps.append(f"{form} needs {unknown} in DNS_LABELS of http_probes.py")
        else:
            names += expand(form)
    for name in dict.fromkeys(names):
        is_plain = not re.search(r"dc\d|absent|tcp", name)
        yield from (Question(MANAGEMENT, name, kind, "udp") for kind in (TYPES if is_plain else ["SRV"]))
        if is_plain:
            yield from (Question(MANAGEMENT, name, "SRV", transport) for transport in ("edns", "tcp"))
            yield from (Question(token, name, "ANY", "udp") for token in ("services", "app", "anonymous"))


def expand(form: str) -> list[str]:
    """Returns the names for all combinations of optional parts and labels."""
    if optional := re.search(r"\[([^]]*)\]", form):
        choices: tuple[str, ...] = ("", optional[1])
        return [name for choice in choices for name in expand(form.replace(optional[0], choice, 1))]
    if placeholder := PLACEHOLDER.search(form):
        return [name for label in DNS_LABELS[placeholder[0]] for name in expand(form.replace(placeholder[0], label, 1))]
    return [form]
