"""Watches the service `web` and the key `level`, prints its view, and writes it to {home}/view: balancer.py BUG

BUG is `dead-watch`, `no-timeout`, `keeps-dead`, `drops-all`, `old-index` or `none`.
"""

import base64
import os
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from agent import call

BUG = sys.argv[1]
VIEW: dict[str, set[str]] = {}
MUTEX = threading.Lock()


def show(path: str, items: set[str]) -> None:
    with MUTEX:
        VIEW[path] = items | VIEW.get(path, set()) if BUG == "keeps-dead" else items
        text = " ".join(sorted(set().union(*VIEW.values())))
        Path(os.environ["LICTOR_HOME"], "view").write_text(text)
        print("view:", text)


def watch(path: str, describe: Callable[[Any], str]) -> None:
    index = 0
    while True:
        status, rows, seen = call("GET", f"{path}&wait=5s&index={index}", timeout=None if BUG == "no-timeout" else 8)
        if status in (200, 404):
            show(path, set(map(describe, rows or [])))
            if BUG != "old-index" or index == 0:
                index = 0 if 0 < seen < index else max(seen, 1)
            continue
        if BUG == "dead-watch" and threading.current_thread().daemon:
            return
        if BUG == "drops-all":
            show(path, set())
        time.sleep(1)


SERVICE = ("health/service/web?passing", lambda row: "{Address}:{Port}".format(**row["Service"]))
threading.Thread(target=watch, args=SERVICE, daemon=True).start()
watch("kv/level?stale", lambda entry: base64.b64decode(entry["Value"]).decode())
