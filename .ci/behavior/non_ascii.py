"""Records how one side handles text outside ASCII in names, values, tokens and headers.

Libraries differ in where they accept such text, and an update of one can change that. This part has its own agents,
because it needs their settings to contain the text too.
"""

import json
import shlex
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from urllib.parse import quote

from answers import Answer, http_status, stable_body, stable_headers
from binaries import Binary
from cluster import CLIENT, MANAGEMENT_SECRET, SERVER, Cluster
from fixture import MANAGEMENT
from probes import Case, Detail
from recorder import Transcript
from shared import Json, wait_for

# Characters of two, three and four bytes.
TEXT = "Zürich-東京-🦀"
ESCAPED = quote(TEXT)
SECRET = f"clé-{TEXT}"
TOKENS = {MANAGEMENT: MANAGEMENT_SECRET, "non-ascii": SECRET, "unknown": f"other-{TEXT}"}

BACKEND_PORT = 8080
BACKEND = f"http://127.0.0.1:{BACKEND_PORT}"
SETTINGS = {"node_meta": {"site": TEXT}, "http_config": {"response_headers": {"X-Site": TEXT}}}
WATCH = {
    "type": "nodes",
    "handler_type": "http",
    "http_handler_config": {"path": f"{BACKEND}/watch", "header": {"X-Site": [TEXT]}},
}

# The fields of HTTP checks, by the path that they request.
CHECKS: dict[str, Json] = {
    "header": {"Header": {"X-Site": [TEXT]}},
    "host": {"Header": {"Host": [TEXT]}},
    "redirect": {"Header": {"X-Site": [TEXT]}},
    "credentials": {"HTTP": f"http://{ESCAPED}:{ESCAPED}@127.0.0.1:{BACKEND_PORT}/credentials"},
    "query": {"HTTP": f"{BACKEND}/query?site={TEXT}"},
    "body": {"Method": "POST", "Body": TEXT},
    "carriage-return": {"Header": {"X-Site": [f"{TEXT}\rX-Other: a"]}},
    "line-feed": {"Header": {"X-Site": [f"{TEXT}\nX-Other: a"]}},
    "nul": {"Header": {"X-Site": [f"{TEXT}\0"]}},
}

# Each request is sent with every token, in this order.
REQUESTS: tuple[tuple[str, str, Json], ...] = (
    ("PUT", f"kv/{ESCAPED}/a", TEXT),
    ("PUT", f"kv/{TEXT}/b", TEXT),
    ("GET", f"kv/{ESCAPED}/?recurse", None),
    ("GET", f"kv/{ESCAPED}/?keys&limit=1", None),
    ("GET", f"kv/{ESCAPED}/b?raw", None),
    ("GET", f"kv/a/../{ESCAPED}?site={TEXT}", None),
    ("PUT", "catalog/register", {"Node": TEXT, "Address": "192.0.2.1", "Service": {"Service": TEXT, "Tags": [TEXT]}}),
    ("GET", f"catalog/node/{ESCAPED}", None),
    ("GET", f"health/service/{ESCAPED}?tag={ESCAPED}", None),
    ("PUT", "agent/service/register", {"Name": "local", "ID": TEXT, "Tags": [TEXT], "Meta": {"site": TEXT}}),
    ("GET", f"agent/service/{ESCAPED}", None),
    ("GET", f"agent/health/service/id/absent-{ESCAPED}", None),
    ("GET", f"agent/health/service/name/absent-{ESCAPED}", None),
    ("GET", f"kv/{ESCAPED}/a?token={quote(SECRET)}", None),
)
COMMANDS = {
    "kv put": f"{TEXT}/c {TEXT}",
    "kv get": f"{TEXT}/c",
    "kv export": f"{TEXT}/",
    "catalog services": f"-node={TEXT} -tags",
    "watch": f"-type=key -key={TEXT}/c",
}

# The last request that the backend has received for each path.
RECEIVED: dict[str, Json] = {}


class Backend(BaseHTTPRequestHandler):
    """The target of the checks and of the watch."""

    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        name = self.path[1:].partition("?")[0]
        headers = {field: self.headers[field] for field in ("Host", "X-Site", "X-Other", "Authorization")}
        RECEIVED[name] = {"target": self.path, "body": "" if name == "watch" else body.hex(), **headers}
        self.send_response(302 if name == "redirect" else 200)
        self.send_header("Location", f"/redirected?site={TEXT}".encode().decode("latin-1"))
        self.send_header("Content-Length", "0")
        self.end_headers()

    do_POST = do_GET

    def log_message(self, *_: object, **__: object) -> None:
        pass


def record(binary: Binary) -> Transcript:
    Thread(target=ThreadingHTTPServer(("127.0.0.1", BACKEND_PORT), Backend).serve_forever, daemon=True).start()
    cluster = Cluster(binary, None)
    try:
        cluster.start_agent(SERVER)
        cluster.start_agent(CLIENT, {**SETTINGS, "watches": [{**WATCH, "token": MANAGEMENT_SECRET}]})
        cluster.wait_for_client()
        cluster.wait_for_protocol()
        cluster.manage("PUT", "acl/create", {"ID": SECRET, "Name": TEXT, "Type": "management"})
        # The watch comes first, because refused checks log the same words as a refused watch.
        return dict([watch(cluster), *requests(cluster), *commands(cluster), *checks(cluster)])
    except Exception as error:
        raise RuntimeError(f"{binary.path} failed with text outside ASCII: {error!r}\n{cluster.logs()}") from error
    finally:
        cluster.stop()


def requests(cluster: Cluster) -> Iterator[tuple[Case, Answer]]:
    for method, path, body in REQUESTS:
        encoded = json.dumps(body, ensure_ascii=False).encode() if isinstance(body, dict) else cluster.encode(body)
        for token, secret in TOKENS.items():
            response = cluster.http[CLIENT].request(method, path, secret, encoded)
            text = cluster.anonymize(response.body.decode(errors="replace"))
            is_success = response.status < 400
            body_seen = stable_body(text, Detail.VALUES) if is_success else None
            content = {"headers": stable_headers(response.headers), "body": body_seen}
            answer = Answer(http_status(response.status, text), is_success, content)
            yield Case("text outside ASCII", f"{method} /v1/{path}", token), answer


def commands(cluster: Cluster) -> Iterator[tuple[Case, Answer]]:
    for name, arguments in COMMANDS.items():
        for token, secret in {**TOKENS, "line-feed": f"{SECRET}\nX-Other: a"}.items():
            done = cluster.binary.run(shlex.split(f"{name} {arguments}"), secret)
            is_success = done.returncode == 0
            content = {"output": stable_body(cluster.anonymize(done.stdout), Detail.VALUES) if is_success else None}
            answer = Answer(f"exit {done.returncode}", is_success, content)
            yield Case(name, f"lictor {name} {arguments}", token), answer


def checks(cluster: Cluster) -> Iterator[tuple[Case, Answer]]:
    for name, fields in CHECKS.items():
        check = {"Name": name, "HTTP": f"{BACKEND}/{name}", "Interval": "1s", "Timeout": "1m", **fields}
        cluster.manage("PUT", "agent/check/register", check)
    wait_for("the checks' results", lambda: all(it["Output"] for it in cluster.manage("GET", "agent/checks").values()))
    for name, check in cluster.manage("GET", "agent/checks").items():
        content = {"received": RECEIVED.get("redirected" if name == "redirect" else name)}
        yield Case("text outside ASCII", f"HTTP check {name}", ""), Answer(check["Status"], True, content)


def watch(cluster: Cluster) -> tuple[Case, Answer]:
    wait_for("the watch's handler", lambda: "watch" in RECEIVED or "invalid character" in cluster.logs())
    outcome = "delivered" if "watch" in RECEIVED else "refused"
    return Case("text outside ASCII", "HTTP handler of a watch", ""), Answer(outcome, True, RECEIVED.get("watch", {}))
