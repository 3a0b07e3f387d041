"""Typed access to the parts of `.ci/differential` that this check reuses."""

import re
import socket
import sys
from collections.abc import Callable
from io import BufferedReader
from pathlib import Path
from typing import Any, Protocol

CHECKOUT = Path(__file__).resolve().parents[2]
sys.path.append(str(CHECKOUT / ".ci" / "differential"))

import compare
import connection
import side

Json = Any


class Connection(Protocol):
    socket: socket.socket
    reader: BufferedReader

    def close(self) -> None: ...

    def read_chunks(self) -> bytes: ...


connect: Callable[[str, int, float], Connection] = connection.Connection
is_listening: Callable[[str, int], bool] = side.is_listening
wait_for: Callable[[str, Callable[[], object]], None] = side.wait_for
TIMEOUT: float = side.TIMEOUT
UUID: re.Pattern[str] = side.UUID
# The words that clients look for in an error.
PARSED_ERRORS: tuple[str, ...] = (compare.DENIED, compare.UNKNOWN_TOKEN)
