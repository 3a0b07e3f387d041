"""What the help does not say: the arguments of valid commands, and the values of options.

Every command needs a recipe or a reason in `NOT_RUN`, and every option needs a value. Otherwise the check fails.
"""

import json
import shlex
from dataclasses import dataclass
from pathlib import Path

import scratch
from binaries import Binary
from cluster import ADDRESSES, GOSSIP_KEY, SERVER
from fixture import (
    ABSENT_ID,
    ANONYMOUS,
    APP_ACCESSOR,
    GLOBAL_MANAGEMENT,
    JWT,
    JWT_CONFIG,
    LEGACY_RULES,
    MANAGEMENT,
    RULES,
    SECRETS,
)
from http_recipes import FILTERS, NOT_ENROLLED, ONE_SERVER
from probes import Detail, Phase
from scratch import FRESH_GOSSIP_KEY, SPARE_ACCESSOR, SPARE_GOSSIP_KEY, Area
from setting_values import write_certificates


@dataclass(frozen=True)
class Recipe:
    # Lists of options and arguments. The first gets all variations.
    forms: tuple[str, ...] = ("",)
    area: Area | None = None
    detail: Detail = Detail.VALUES
    phase: Phase | None = None
    token: str = MANAGEMENT
    # The reason why the command cannot succeed in this cluster. Its exit status is still compared.
    fails: str = ""
    # Whether the command takes seconds, and is therefore run without variations.
    is_slow: bool = False


# The commands and options that are not run, with the reason.
NOT_RUN = {
    "agent": "configurations.py starts it with each option",
    "init": "it prepares a new machine; the end-to-end tests run it",
    "enroll": "it needs a cluster that `init` has founded; the end-to-end tests run it",
    "monitor": "it never exits; GET agent/monitor is compared",
    "watch -changes": "it never exits; GET changes is compared",
    "watch -cursor": "it needs -changes",
    "exec -wait-healthy": "it waits for the next run of a check",
    "dev -servers": "the election of several servers takes seconds",
}

UNSUPPORTED = Recipe(fails="the command is not supported")
MEASUREMENTS = Recipe(detail=Detail.FIELDS)
OFFLINE = "it needs the data directory of an agent"

RECIPES = {
    "acl auth-method create": Recipe(("-name=fresh -type=jwt -config=@jwt.json",), scratch.AUTH_METHODS),
    "acl auth-method delete": Recipe(("-name=spare",), scratch.AUTH_METHODS),
    "acl auth-method list": Recipe(),
    "acl auth-method read": Recipe(("-name=app",)),
    "acl auth-method update": Recipe(("-name=spare -description=fresh",), scratch.AUTH_METHODS),
    "acl binding-rule create": Recipe(("-method=spare -bind-type=service -bind-name=fresh",), scratch.AUTH_METHODS),
    "acl binding-rule delete": Recipe(("-id=@spare-rule@",), scratch.AUTH_METHODS),
    "acl binding-rule list": Recipe(),
    "acl binding-rule read": Recipe(("-id=@app-rule@",)),
    "acl binding-rule update": Recipe(("-id=@spare-rule@ -description=fresh",), scratch.AUTH_METHODS),
    "acl bootstrap": Recipe(fails="the configuration has a management token"),
    "acl check": Recipe(("key:read app/leader",)),
    "acl policy create": Recipe(
        ("-name=fresh -rules=@rules.hcl", "-name=fresh -from-token=@legacy-token@"), scratch.POLICIES
    ),
    "acl policy delete": Recipe(("-id=@spare-policy@", "-name=spare"), scratch.POLICIES),
    "acl policy list": Recipe(),
    "acl policy read": Recipe(("-id=@app-policy@", "-name=app")),
    "acl policy update": Recipe(("-id=@spare-policy@ -description=fresh",), scratch.POLICIES),
    "acl role create": Recipe(("-name=fresh -service-identity=fresh",), scratch.ROLES),
    "acl role delete": Recipe(("-id=@spare-role@", "-name=spare"), scratch.ROLES),
    "acl role list": Recipe(),
    "acl role read": Recipe(("-id=@app-role@", "-name=app")),
    "acl role update": Recipe(("-id=@spare-role@ -description=fresh",), scratch.ROLES),
    "acl set-agent-token": Recipe((f"dns {SECRETS['app']}", f"default {SECRETS['app']}"), scratch.AGENT_TOKENS),
    "acl token clone": Recipe((f"-id={SPARE_ACCESSOR}",), scratch.TOKENS),
    "acl token create": Recipe(("-description=fresh -service-identity=fresh",), scratch.TOKENS),
    "acl token delete": Recipe((f"-id={SPARE_ACCESSOR}",), scratch.TOKENS),
    "acl token list": Recipe(),
    "acl token read": Recipe((f"-id={APP_ACCESSOR}", "-self")),
    "acl token update": Recipe((f"-id={SPARE_ACCESSOR} -description=fresh",), scratch.TOKENS),
    "acl translate-rules": Recipe(("@legacy.hcl", "-token-accessor @legacy-token@")),
    "catalog datacenters": Recipe(),
    "catalog nodes": Recipe(),
    "catalog services": Recipe(),
    "completion": Recipe(("bash", "zsh", "fish"), detail=Detail.STATUS),
    "config": UNSUPPORTED,
    "configtest": Recipe(("-config-file=config/agent.json",)),
    "connect": UNSUPPORTED,
    "debug": UNSUPPORTED,
    "dev": Recipe(("true", "false"), detail=Detail.STATUS),
    "event": Recipe(("-name=app payload",), scratch.NO_TRACE),
    "exec": Recipe(("-node=client1 -wait=30s -wait-repl=1ms echo fresh",), scratch.NO_TRACE, Detail.JSON),
    "force-leave": Recipe(("ext1",), scratch.NO_TRACE),
    "health": Recipe(("consul", "web"), detail=Detail.FIELDS),
    "info": MEASUREMENTS,
    "intention": UNSUPPORTED,
    "join": Recipe((ADDRESSES[SERVER],), scratch.NO_TRACE),
    "join-token create": Recipe(area=scratch.NO_TRACE, fails=NOT_ENROLLED),
    "join-token delete": Recipe((ABSENT_ID,), scratch.NO_TRACE, fails=NOT_ENROLLED),
    "join-token list": Recipe(fails=NOT_ENROLLED),
    "join-token machines": Recipe(fails=NOT_ENROLLED),
    "keygen": Recipe(detail=Detail.STATUS),
    "keyring": Recipe(
        ("-list", f"-install={FRESH_GOSSIP_KEY}", f"-use={GOSSIP_KEY}", f"-remove={SPARE_GOSSIP_KEY}"), scratch.KEYRING
    ),
    "kv delete": Recipe(("app/spare/color", "-cas -modify-index=@spare-index@ app/spare/color"), scratch.KEYS),
    "kv diff": Recipe(("-from=@first-index@ app/config/color",), detail=Detail.JSON),
    "kv export": Recipe(("app/", ""), detail=Detail.ORDER),
    "kv get": Recipe(("app/config/color", "-recurse", "-keys app/", "absent")),
    "kv history": Recipe(
        ("app/spare/color", "-enable -max-versions=3 -max-age=1h app/fresh/", "-disable app/spare/", "-list"),
        scratch.HISTORY,
        Detail.JSON,
    ),
    "kv import": Recipe(("@export.json",), scratch.KEYS),
    "kv put": Recipe(
        (
            "app/spare/color Z3JlZW4=",
            "-cas -modify-index=@spare-index@ app/spare/color green",
            "-acquire -session=@app-session@ app/spare/color green",
        ),
        scratch.KEYS,
    ),
    "kv rollback": Recipe(("-to=@spare-index@ app/spare/color",), scratch.HISTORY, Detail.JSON),
    "kv ttl": Recipe(("app/lease", "app/leader"), detail=Detail.JSON),
    "leave": Recipe(area=scratch.DEPARTURE, phase=Phase.DEPARTURES, is_slow=True),
    "lock": Recipe(("app/spare/lock echo fresh", "-child-exit-code app/spare/lock false"), scratch.KEYS),
    "locks": Recipe(("app/",), detail=Detail.FIELDS),
    "login": Recipe(("-method=app -bearer-token-file=jwt -token-sink-file=sink",), scratch.LOGINS),
    "logout": Recipe(area=scratch.LOGINS, token="@login-secret@"),
    "maint": Recipe(("-enable", "", "-disable", "-enable -service=spare"), scratch.LOCAL),
    "man": Recipe((".",), scratch.FILES, Detail.STATUS),
    "members": Recipe(),
    "migrate check": Recipe(detail=Detail.FIELDS, fails="the agent is not Consul"),
    "operator autopilot get-config": Recipe(),
    "operator autopilot set-config": Recipe(("-max-trailing-logs=300",), scratch.AUTOPILOT),
    "operator autopilot state": Recipe(detail=Detail.JSON),
    "operator raft": Recipe(("-list-peers",)),
    "operator raft list-peers": Recipe(),
    "operator raft recover": Recipe(("-data-dir=absent",), scratch.FILES, fails=OFFLINE),
    "operator datacenter-id": Recipe(("-data-dir=absent",), scratch.FILES, fails=OFFLINE),
    "operator raft remove-peer": Recipe(("-address=192.0.2.9:8300",), scratch.NO_TRACE, fails=ONE_SERVER),
    "operator raft transfer-leader": Recipe(area=scratch.NO_TRACE, fails=ONE_SERVER),
    "operator set-aside": Recipe(("-data-dir=absent",), scratch.FILES, fails=OFFLINE),
    "operator storage": MEASUREMENTS,
    "operator top": MEASUREMENTS,
    "ready": Recipe(),
    "reload": Recipe(area=scratch.NO_TRACE),
    "rtt": Recipe(("ext1 ext2",)),
    "services deregister": Recipe(("-id=spare", "service.json"), scratch.LOCAL),
    "services register": Recipe(("-name=spare", "service.json"), scratch.LOCAL),
    "services update": Recipe(("-id=spare -add-tag=new",), scratch.LOCAL),
    "snapshot bootstrap": Recipe(("-data-dir=fresh @folder@/saved.snap",), scratch.FILES, Detail.STATUS),
    "snapshot inspect": Recipe(("saved.snap", "jwt"), detail=Detail.FIELDS),
    "snapshot restore": Recipe(("saved.snap",), scratch.SNAPSHOT, phase=Phase.RESTORES),
    "snapshot save": Recipe(("fresh.snap",), scratch.FILES, Detail.STATUS),
    "status": Recipe(detail=Detail.JSON),
    "tls ca create": Recipe(area=scratch.FILES),
    "tls cert create": Recipe(
        ("-server -ca=@folder@/consul-agent-ca.pem -key=@folder@/consul-agent-ca-key.pem",), scratch.FILES
    ),
    "tls rotate-ca": Recipe(area=scratch.NO_TRACE, fails=NOT_ENROLLED),
    "tls status": Recipe(detail=Detail.JSON),
    "validate": Recipe(("config", "jwt.json")),
    "version": MEASUREMENTS,
    "watch": Recipe(
        (
            "-type=service -service=web",
            "-type=key -key=app/leader",
            "-type=keyprefix -prefix=app/",
            "-type=services",
            "-type=nodes",
            "-type=checks -state=passing",
            "-type=event -name=app",
        )
    ),
}

# The IDs of each kind of object: one that the tests create, and the built-in one. `{owner}` is `app` or `spare`.
IDS = {
    "policy": ("@{owner}-policy@", GLOBAL_MANAGEMENT),
    "role": ("@{owner}-role@",),
    "binding-rule": ("@{owner}-rule@",),
    "session": ("@app-session@",),
    "token": ("{accessor}", ANONYMOUS),
}

# The values of an option, by its name or else by the kind of value in the help.
VALUES = {
    "-address": ("192.0.2.9",),
    "-bind-type": ("role",),
    "-bearer-token-file": ("jwt",),
    "-ca": ("@folder@/consul-agent-ca.pem",),
    "-canary": ("1",),
    "-config": ("@jwt.json",),
    "-config-dir": ("config",),
    "-config-file": ("config/agent.json",),
    "-config-format": ("json",),
    "-data-dir": ("absent",),
    "-filter": tuple(shlex.quote(expression) for expression in (FILTERS[4], FILTERS[6], FILTERS[10])),
    "-format": ("json",),
    "-hcl": ("ui=true",),
    "-install": (FRESH_GOSSIP_KEY,),
    "-key": ("@folder@/consul-agent-ca-key.pem",),
    "-method": ("spare",),
    "-near": ("ext2",),
    "-node": ("client1",),
    "-node-identity": ("fresh:dc1",),
    "-append-node-identity": ("fresh:dc1",),
    "-node-meta": ("rack=1",),
    "-passingonly": ("true", "false"),
    "-policy-name": ("app", "global-management"),
    "-append-policy-name": ("app",),
    "-append-role-name": ("app",),
    "-prefix": ("app/spare/",),
    "-ready-file": ("ready.json",),
    "-remove": (SPARE_GOSSIP_KEY,),
    "-role-name": ("app",),
    "-rules": ("@rules.hcl",),
    "-selector": ("value.name==web",),
    "-separator": ("/",),
    "-service": ("web",),
    "-service-name": ("web",),
    "-state": ("warning",),
    "-status": ("alive", "failed"),
    "-tag": ("blue",),
    "-token-locality": ("global",),
    "-token-sink-file": ("sink",),
    "-type": ("jwt",),
    "-use": (GOSSIP_KEY,),
    "address": ("192.0.2.9",),
    "count": ("2",),
    "domain": ("fresh.invalid",),
    "duration": ("1m",),
    "id": ("fresh",),
    "index|time|age": ("@first-index@",),
    "jwt": ("fresh",),
    "key": ("rack",),
    "key=value": ("rack=1",),
    "list": ("dc",),
    "name": ("fresh",),
    "name=address": ("wan=192.0.2.9:80",),
    "name=value": ("rack=1",),
    "number": ("2",),
    "pem": ("fresh",),
    "prefix": ("app/",),
    "servers": ("server1",),
    "service": ("fresh:dc1",),
    "size": ("1000000",),
    "tag": ("blue",),
    "text": ("fresh",),
    "time": ("30s",),
    "url": ("https://192.0.2.9",),
    "uuid": (ABSENT_ID,),
}
# The values that differ for one command. An empty tuple means that the command's forms already have the option.
COMMAND_VALUES = {
    "acl check -id": (APP_ACCESSOR,),
    "kv export -snapshot": ("saved.snap",),
    "exec -min-healthy-time": ("1ms",),
    "exec -node": (),
    # A job whose targets are uncertain lasts for the whole of -wait.
    "exec -service": ("web -dry-run",),
    "exec -tag": ("blue -service=web -dry-run",),
    "exec -wait-repl": (),
    "exec -prefix": ("app/job",),
    "maint -service": (),
    "watch -type": (),
}

# The connection options with values that should change nothing.
CONNECTION = {
    "-http-addr": f"-http-addr={ADDRESSES['client1']}:8500",
    "-datacenter": "-datacenter=dc1",
    "-stale": "-stale=false",
    "-token": f"-token={SECRETS[MANAGEMENT]}",
    "-token-file": "-token-file=@folder@/token",
    "-ca-file": "-ca-file=@folder@/consul-agent-ca.pem",
    "-ca-path": "-ca-path=@folder@/authorities",
    "-client-cert": "-client-cert=@folder@/dc1-server-consul-0.pem",
    "-client-key": "-client-key=@folder@/dc1-server-consul-0-key.pem",
    "-tls-server-name": "-tls-server-name=localhost",
    "-rpc-addr": f"-rpc-addr={ADDRESSES['client1']}:8400",
}


def write_input_files(binary: Binary) -> None:
    files = {
        "token": SECRETS[MANAGEMENT],
        "jwt": JWT,
        "jwt.json": json.dumps(JWT_CONFIG),
        "rules.hcl": RULES["auditor"],
        "legacy.hcl": LEGACY_RULES,
        "export.json": json.dumps([{"key": "app/spare/fresh", "flags": 1, "value": "Ymx1ZQ=="}]),
        "service.json": json.dumps({"service": {"name": "spare", "port": 83, "check": {"ttl": "1h"}}}),
        "config/agent.json": json.dumps({"data_dir": "data", "bind_addr": "127.0.0.9"}),
    }
    Path("config").mkdir()
    for name, content in files.items():
        Path(name).write_text(content)
    write_certificates(binary)
