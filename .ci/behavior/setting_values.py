"""The values with which settings are tried. Most follow from the type and the default in the reference."""

import re
import shutil
import socket
from pathlib import Path

from binaries import Binary
from cluster import GOSSIP_KEY
from fixture import ABSENT_ID
from shared import Json
from tables import Setting

# The configuration to which the tried settings are added.
BASE = {"server": True, "data_dir": "data", "bind_addr": "127.0.0.1", "node_name": "server1", "syslog_socket": "syslog"}
# A release accepts any of these for a setting that it ignores.
ANY_VALUES: tuple[Json, ...] = (True, False, 1, -1, "1s", "text", "", [], ["text"], {}, {"key": "text"})

CHECK = {"name": "disk", "ttl": "1h"}
SERVICE = {"name": "web", "port": 80, "tags": ["blue"], "check": {"tcp": "127.0.0.1:80", "interval": "1h"}}
# Combinations that no section of the reference has.
STARTS: tuple[Json, ...] = (
    {"server": False, "retry_join": ["127.0.0.2"], "services": [SERVICE], "checks": [CHECK]},
    {"-dev": True, "enable_script_checks": True, "checks": [{"name": "script", "args": ["true"], "interval": "1h"}]},
    {"start_join_wan": ["127.0.0.1"], "advertise_addrs.serf_wan": "127.0.0.1:8400"},
)
# The first pattern that matches the end of a name gives the typical value.
BY_NAME: dict[str, Json] = {
    r"ca_file": "consul-agent-ca.pem",
    r"ca_path": "authorities",
    r"cert_file": "dc1-server-consul-0.pem",
    r"key_file": "dc1-server-consul-0-key.pem",
    r"tls_min_version": "tls12",
    r"tls_cipher_suites": "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    r"^-?encrypt": GOSSIP_KEY,
    r"(node|datacenter)[_-]id": ABSENT_ID,
    r"(datacenter|^-dc)": "dc1",
    r"data[_-]dir|directory": "data",
    r"syslog_socket": "syslog",
    r"^-config-file": "base.json",
    r"^-config-dir": "authorities",
    r"^-config-format": "json",
    r"^-hcl": "ui = true",
    r"^-ports": "auto",
    r"^-ready-file": "ready.json",
    r"statsd_addr(ess)?": "127.0.0.1:8125",
    r"advertise_addrs\.\w+": "127.0.0.1:8400",
    r"cidrs|http[_-]from": ["127.0.0.0/8"],
    r"recursors?": ["127.0.0.53"],
    r"prefix_filter": ["-consul.api"],
    r"block_endpoints": ["/v1/acl"],
    r"service_ttl": {"*": "5s"},
    r"unix_sockets\.(user|group)": "0",
    r"unix_sockets\.mode": "0660",
    r"audit\.sink": {"main": {"path": "audit.json"}},
    r"^services?": [SERVICE],
    r"^checks?": [CHECK],
    r"^watches": [{"type": "key", "key": "app", "args": ["true"]}],
    r"exec\.commands": [{"name": "noop", "args": ["true"]}],
    r"max[_-]protocol": 14,
}
BY_TYPE: dict[str, tuple[Json, ...]] = {
    # The typical value comes first, and the edge values follow.
    "boolean": (True, False),
    "number": (1, 0, -1, 65535, 2**31),
    "decimal number": (1.5, 0, -1),
    "duration": ("30s", "0s", "1ms", "8760h"),
    "string": ("text", ""),
    "address": ("127.0.0.1", ""),
    "list of addresses": (["127.0.0.1"], []),
    "list of strings": (["text"], []),
    "list of objects": ([], [{}]),
    "map of strings": ({"key": "text"}, {}),
    "map of objects": ({}, {"key": {}}),
    # Ignored settings have no type.
    "": (True,),
}
# Edge values of single settings, in addition to those of their types.
OWN_EDGES: dict[str, tuple[Json, ...]] = {"max_protocol": (13,)}


def type_of(setting: Setting) -> str:
    return setting.kind.partition(",")[0]


def typical_value(setting: Setting) -> Json:
    for pattern, value in BY_NAME.items():
        if re.search(f"(?:{pattern})$", setting.name):
            return value
    kind = type_of(setting)
    default = re.fullmatch(r"`([^`]+)`", setting.default)
    if default and kind == "number" and int(default[1]) > 0:
        return int(default[1])
    if default and kind in ("string", "duration") and default[1] != "0s" and not default[1].endswith("_token"):
        return default[1] if not default[1].startswith("acl_") else "30s"
    return BY_TYPE[kind][0]


def edge_values(setting: Setting) -> tuple[Json, ...]:
    return BY_TYPE[type_of(setting)][1:] + OWN_EDGES.get(setting.name, ())


def write_certificates(binary: Binary) -> None:
    binary.run(["tls", "ca", "create"]).check_returncode()
    binary.run(["tls", "cert", "create", "-server"]).check_returncode()
    Path("authorities").mkdir()
    shutil.copy("consul-agent-ca.pem", "authorities")


def write_files(binary: Binary) -> None:
    """Creates the certificates and the socket that the values name."""
    write_certificates(binary)
    syslog = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    syslog.bind("syslog")
    # The socket stays open until the job's process ends.
    syslog.detach()
