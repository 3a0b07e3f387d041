"""Sends a valid request to every operation of the OpenAPI description, with the description's example as its body."""

import http.client
import json
from collections.abc import Iterator
from typing import Any

from agents import ADDRESS, TIMEOUT, within
from openapi_responses import DESCRIPTION, Response, operations_of, resolved

ROOT_TOKEN = DESCRIPTION["components"]["schemas"]["Bootstrap"]["examples"][0]["BootstrapSecret"]
AGENT_OPTIONS = (
    *("-server", "-bootstrap", "-node=one", "-encrypt=pUqJrVyVRj5jsiYEkM/tFQ=="),
    f'-hcl=acl {{ enabled = true default_policy = "deny" tokens {{ agent = "{ROOT_TOKEN}" }} }}',
    '-hcl=telemetry { prometheus_retention_time = "1m" }',
)
# A JWT for the key in the example of `JwtConfig`.
JWT = (
    "eyJhbGciOiJFZERTQSJ9.eyJzdWIiOiJ3ZWIiLCJuYmYiOjEsImV4cCI6OTk5OTk5OTk5OTl9."
    "wlhTzbSmzl_e5Vdnqy6EPK3WPb3rSMiglFivbccQkZMXFB5fKRnZqf4zQlVqwD_275KM0X1cvU1WwWYr4hnBDQ"
)

# The requests that create objects, in this order. Each may name the start of the paths that take the new object's ID.
CREATIONS = {
    "PUT acl/policy": "acl/policy/",
    "PUT acl/role": "acl/role/",
    "PUT acl/token": "acl/token/",
    "PUT acl/create": "acl/",
    "PUT acl/auth-method": "",
    "PUT acl/binding-rule": "acl/binding-rule/",
    "PUT session/create": "session/",
    "POST query": "query/",
    "PUT agent/service/register": "",
    "PUT agent/check/register": "",
    "PUT catalog/register": "",
    "PUT coordinate/update": "",
    "PUT history/prefix/app/": "",
    "PUT kv/app/counter?ttl=1h": "",
    "PUT event/fire/deploy": "",
    "POST operator/keyring": "",
}
# The values of the other placeholders, by the start of the path. The longest start applies.
NAMES = {
    "": "web",
    "kv/": "app/counter",
    "history/": "app/counter",
    "history/prefix/": "app/",
    "session/node/": "one",
    "health/node/": "one",
    "health/state/": "any",
    "catalog/node": "db1",
    "coordinate/node/": "db1",
    "agent/service/": "web-1",
    "agent/service-update/": "web-1",
    "agent/health/service/id/": "web-1",
    "agent/check/": "backup",
    "agent/token/": "dns",
    "acl/policy/name/": "app",
    "acl/role/name/": "apps",
    "acl/auth-method/": "ci",
}
# The parameters of the operations that need some, by the start of the path. `{index}` is a recent index.
QUERIES = {
    "acl/check": "?permission=key:read&name=app/counter",
    "agent/maintenance": "?enable=false",
    "agent/service/maintenance/": "?enable=false",
    "changes": "?prefix=app/&service=web",
    "exec/output/": "?wait=1ms",
    "history/diff/": "?from={index}",
    "history/rollback/": "?to={index}",
}
# Reads whose responses have another form than the plain read.
VARIATIONS = (
    *("kv/app/counter?raw", "kv/app/counter?ttl", "kv/?keys", "kv/?recurse&limit=1", "kv/app/counter?at={index}"),
    *("kv/missing", "catalog/node/missing", "catalog/node-services/missing", "agent/health/service/id/missing"),
    *("health/service/web?cached", "health/service/web?cached", "health/service/web?max_stale=1s"),
    *("agent/health/service/name/web?format=text", "agent/metrics?format=prometheus", "changes?key=a&format=sse"),
    *("acl/token/{accessor}?expanded", "history/kv/app/?recurse&limit=1", "operator/storage?prefix=app/"),
)
# The operations that would change the members, or that need a second server or key. The conformance cases and the
# end-to-end tests use them.
UNTRIED = {"join", "leave", "forceLeave", "removePeer", "transferLeadershipPost", "transferLeadershipPut"}
UNTRIED |= {"removeGossipKey"}
ENDLESS = ("changes", "agent/monitor")


def by_longest_start(table: dict[str, str], path: str) -> str:
    return table.get(max((start for start in table if path.startswith(start)), key=len, default=""), "")


def example(method: str, path: str) -> Any:
    """Returns the example of an operation's body, or `None` if the operation takes no body."""
    _, operation = operations_of(f"/v1/{path.partition('?')[0]}")[method]
    content = operation.get("requestBody", {}).get("content", {})
    if "application/json" not in content:
        return b'key "app/" { policy = "read" }' if content else None
    schema = content["application/json"]["schema"]
    return resolved(schema["items"])["examples"] if "items" in schema else resolved(schema)["examples"][0]


class Tour:
    """The requests to one agent, which runs with `AGENT_OPTIONS`."""

    def __init__(self) -> None:
        self.responses: list[Response] = []
        self.names = dict(NAMES)
        self.index = ""

    def send(self, method: str, path: str, body: object = None, token: str = ROOT_TOKEN) -> Response:
        """Sends a request, by default with its example, and records the response. Reads only the start of a stream."""
        body = example(method, path) if body is None else body
        connection = http.client.HTTPConnection(ADDRESS, 8500, timeout=TIMEOUT)
        data = body if body is None or isinstance(body, bytes) else json.dumps(body)
        connection.request(method, f"/v1/{path}", data, {"X-Consul-Token": token})
        reply = connection.getresponse()
        # The log may stay silent.
        read = reply.readline if path.startswith(ENDLESS) else reply.read
        received = b"" if path.startswith("agent/monitor") else read()
        connection.close()
        headers = {name.lower(): value for name, value in reply.getheaders()}
        self.responses.append(Response(method, f"/v1/{path}", reply.status, headers, received))
        return self.responses[-1]

    def populate(self) -> None:
        """Creates an object of each kind."""
        within("the first token", lambda: self.send("PUT", "acl/bootstrap", token="").status, 200)
        within("the agent's node", lambda: b"serfHealth" in self.send("GET", "health/node/one").body, True)
        for request, start in CREATIONS.items():
            method, path = request.split()
            response = self.send(method, path)
            if start:
                created = json.loads(response.body)
                self.names[start] = created.get("ID") or created["AccessorID"]
        for check in ("service:web-1", "backup"):
            self.send("PUT", f"agent/check/pass/{check}")
        within("the service", lambda: self.send("GET", "health/service/web?passing").body != b"[]", True)
        self.index = self.send("GET", "kv/app/counter").headers["x-consul-index"]
        self.names["exec/output/"] = self.names["session/"]
        tokens = json.loads(self.send("GET", "acl/tokens").body)
        self.names["acl/rules/translate/"] = next(it["AccessorID"] for it in tokens if it["Description"] == "app")

    def run_special_requests(self) -> None:
        """Sends the requests that need more than an example."""
        self.send("PUT", "kv/app/other", b"1")
        self.send("PUT", "kv/app/counter", b"2")
        login = self.send("POST", "acl/login", example("POST", "acl/login") | {"BearerToken": JWT}, token="")
        self.send("POST", "acl/logout", token=json.loads(login.body)["SecretID"])
        self.send("PUT", "acl/update", example("PUT", "acl/update") | {"ID": self.names["acl/"]})
        # An update must not change a token's lifetime.
        links = {"Policies": [{"Name": "app"}], "Roles": [{"Name": "apps"}]}
        self.send("PUT", f"acl/token/{self.names['acl/token/']}", links)
        self.send("PUT", "txn")
        reads: dict[str, dict[str, Any]] = {
            "KV": {"Key": "app/counter"},
            "Node": {"Node": {"Node": "db1"}},
            "Service": {"Node": "db1", "Service": {"ID": "db"}},
            "Check": {"Check": {"Node": "one", "CheckID": "serfHealth"}},
        }
        self.send("PUT", "txn", [{kind: fields | {"Verb": "get"}} for kind, fields in reads.items()])
        self.send("PUT", "snapshot", self.send("GET", "snapshot").body)
        for job in ({"Command": "echo up"}, {"Command": "exit 3", "MaxParallel": 1}, {"Args": ["true"], "DryRun": True}):
            self.send("PUT", "exec", job | {"Wait": "1s"})
        self.send("PUT", f"exec/output/{self.names['session/']}")
        for path in VARIATIONS:
            self.send("GET", path.format(index=self.index, accessor=self.names["acl/token/"]))

    def run(self) -> None:
        self.populate()
        # The leader writes coordinates in batches.
        within("the coordinate", lambda: self.send("GET", "coordinate/node/db1").status, 200)
        self.run_special_requests()
        # Reads come first, and deletions last.
        for method, template, _ in sorted(self.unanswered(), key=lambda it: (is_removal(*it[:2]), it[0] != "GET")):
            start, _, rest = template.removeprefix("/v1/").partition("{")
            name = by_longest_start(self.names, start) + rest.partition("}")[2] if rest else ""
            self.send(method, start + name + by_longest_start(QUERIES, start).format(index=self.index))

    def run_enrollment(self, token: str) -> None:
        """Sends the requests that need a cluster from `lictor init`, whose management token is `token`."""
        created = json.loads(self.send("PUT", "acl/join-token", token=token).body)
        self.send("GET", "acl/join-tokens", token=token)
        self.send("GET", "operator/enrollment", token=token)
        self.send("DELETE", f"acl/join-token/{created['ID']}", token=token)
        self.send("PUT", "operator/enrollment/rotate", token=token)
        self.send("GET", "operator/enrollment", token=token)

    def unanswered(self) -> Iterator[tuple[str, str, Any]]:
        """Yields the method, template and description of each operation that has not yet returned status 200."""
        successes = (it for it in self.responses if it.status == 200)
        answered = {(it.method, operations_of(it.target.partition("?")[0])[it.method][0]) for it in successes}
        for template, methods in DESCRIPTION["paths"].items():
            for method, operation in methods.items():
                can_succeed = "200" in operation["responses"] and operation["operationId"] not in UNTRIED
                if can_succeed and (method.upper(), template) not in answered:
                    yield method.upper(), template, operation


def is_removal(method: str, template: str) -> bool:
    return method == "DELETE" or "deregister" in template or "destroy" in template
