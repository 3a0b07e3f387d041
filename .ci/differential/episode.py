"""Plays an episode: both sides get the same random state and tokens, and then the same random requests."""

from collections.abc import Iterator
from dataclasses import dataclass
from random import Random

import state
from compare import Case
from draw import COORDINATE, Draw, Drawer, coordinates
from rows import Json, Row
from side import Request, Side, wait_for
from tokens import ANONYMOUS_ACCESSOR, EVENTS, NODES, ROOT, Token, random_policy, random_token

REQUESTS = 80
TOKENS = 6


@dataclass(frozen=True)
class Theme:
    """The requests that one pair of agents receives."""

    name: str
    parts: tuple[str, ...]
    rules: tuple[str, ...]
    # Requests with the management token that begin an episode.
    setup: tuple[Drawer, ...]
    weights: dict[Drawer, int]


# An agent writes its services to the catalog asynchronously. One pair of agents therefore has no services of its own,
# and the catalog of the other pair is never compared.
STORE = Theme(
    "store",
    ("keys", "catalog", "sessions", "queries"),
    ("key", "key", "node", "node", "service", "service", "service", "session", "query"),
    (Draw.register,) * 12 + (Draw.session_create,) * 4 + (Draw.kv_put,) * 8 + (Draw.query_create,) * 3,
    {
        Draw.kv_read: 8,
        Draw.kv_put: 6,
        Draw.kv_delete: 3,
        Draw.txn: 24,
        Draw.register: 14,
        Draw.deregister: 5,
        Draw.catalog_read: 14,
        Draw.session_create: 3,
        Draw.session_other: 6,
        Draw.query_create: 3,
        Draw.query_other: 10,
    },
)
LOCAL = Theme(
    "agent",
    ("agent", "acl", "operator"),
    ("node", "node", "service", "service", "service", "event", "agent", "operator", "keyring", "acl"),
    (Draw.service_register,) * 3 + (Draw.check_register,) * 2 + (Draw.acl_create,) * 3,
    {
        Draw.service_register: 12,
        Draw.check_register: 9,
        Draw.local_change: 18,
        Draw.local_read: 14,
        Draw.event: 5,
        Draw.coordinate: 5,
        Draw.operator: 12,
        Draw.acl_create: 3,
        Draw.acl_other: 14,
    },
)


def prepare_local(side: Side) -> None:
    """Creates the coordinates and events that all episodes of the theme `LOCAL` read."""
    for node in NODES:
        side.manage("PUT", "catalog/register", {"Node": node, "Address": "192.0.2.1"})
        side.manage("PUT", "coordinate/update", {"Node": node, "Coord": COORDINATE})
    wait_for("coordinates", lambda: len(coordinates(side.manage("GET", "coordinate/nodes"))) == len(NODES))


def renew_events(side: Side) -> None:
    """Ensures that the agent's bounded list of events has every name, and keeps it for the length of an episode."""
    fired = {side.manage("PUT", f"event/fire/{name}")["ID"] for name in EVENTS}
    wait_for("events", lambda: fired <= {event["ID"] for event in side.manage("GET", "event/list")})


def store_token(side: Side, token: Token, name: str) -> None:
    links: Json = {"Policies": [], "ServiceIdentities": [{"ServiceName": service} for service in token.identities]}
    for number, policy in enumerate(token.policies):
        body = {"Name": f"{name}-{number}", "Rules": "\n".join(map(str, policy))}
        side.manage("PUT", "acl/policy", body, f"@policy-{name}-{number}@")
        links["Policies"].append({"Name": body["Name"]})
    if token.has_role:
        side.manage("PUT", "acl/role", {"Name": name, **links}, f"@role-{name}@")
        links = {"Roles": [{"Name": name}]}
    if token.secret:
        side.manage(
            "PUT", "acl/token", {"AccessorID": token.accessor, "SecretID": token.secret, "Description": name, **links}
        )
    else:
        side.manage("PUT", f"acl/token/{token.accessor}", {"Description": name, **links})
    if token.is_deleted:
        # The token is used once, so that a cache could still have it.
        side.send(Request("", "GET", "agent/services"), token)
        side.manage("DELETE", f"acl/token/{token.accessor}")


def copy_statuses(changed: frozenset[Row], side: Side) -> None:
    """Gives an agent's checks the statuses in these rows, so that an episode can go on if only those differ."""
    for row in sorted(changed):
        if row.kind == "check":
            side.send(Request("", "PUT", f"agent/check/update/{row.id}", {"Status": row.field("Status")}))


def play(theme: Theme, consul: Side, lictor: Side, rng: Random) -> Iterator[Case]:
    """Yields each request with its results. Ends early if the states differ: the next episode resets both sides."""
    tokens = [random_token(rng, theme.rules) for _ in range(TOKENS + 1)]
    tokens[-1].is_deleted = True
    anonymous = Token(ANONYMOUS_ACCESSOR, "", (random_policy(rng, theme.rules),) if rng.random() < 0.3 else ())
    for side in (consul, lictor):
        state.clear(side, dict.fromkeys((*theme.parts, "acl")))
        for number, token in enumerate([*tokens, anonymous]):
            store_token(side, token, f"t{number}")
        if theme is LOCAL:
            renew_events(side)

    draw = Draw(rng, tokens=tokens)
    states = [state.read(side, theme.parts) for side in (consul, lictor)]
    drawers = [*theme.setup, *rng.choices(list(theme.weights), list(theme.weights.values()), k=REQUESTS)]
    for number, drawer in enumerate(drawers):
        draw.stored = state.flatten(states[0])
        callers = [ROOT] if number < len(theme.setup) else [*tokens[:-1] * 4, tokens[-1], anonymous, anonymous, ROOT]
        draw.caller = rng.choice(callers)
        request = drawer(draw)
        answers = [side.send(request, draw.caller) for side in (consul, lictor)]
        # The last comparison covers everything, in case a request has changed a part that it should not touch.
        parts = theme.parts if number == len(drawers) - 1 else request.changes
        if answers[0].status != 403:
            states[0] |= state.read(consul, parts)
        states[1] |= state.read(lictor, parts)
        after = [state.flatten(known) for known in states]
        yield Case(request, draw.caller, draw.stored, answers[0], answers[1], after[0], after[1])
        if after[0] != after[1] and "agent" in parts:
            copy_statuses(after[1] - after[0], consul)
            states[0] |= state.read(consul, ["agent"])
        if states[0] != states[1]:
            return
        if request.kind == "token delete":
            for token in tokens:
                token.is_deleted = all(row.id != token.accessor for row in after[0])
