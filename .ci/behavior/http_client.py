"""An HTTP client that also returns headers, and can read the start of a stream."""

import json
from dataclasses import dataclass

from shared import TIMEOUT, Connection, Json, connect

PORT = 8500


@dataclass(frozen=True)
class Response:
    status: int
    headers: dict[str, str]
    body: bytes

    def json(self) -> Json:
        return json.loads(self.body)


class HttpClient:
    def __init__(self, address: str) -> None:
        self.address = address
        self.connection: Connection | None = None

    def close(self) -> None:
        if self.connection:
            self.connection.close()
        self.connection = None

    def request(self, method: str, path: str, token: str, body: bytes = b"", chunks: int | None = None) -> Response:
        """Sends a request. With `chunks`, reads only that many chunks of a successful response and disconnects."""
        head = f"{method} /v1/{path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n"
        if token:
            head += f"X-Consul-Token: {token}\r\n"
        connection, status = self.send(f"{head}\r\n".encode() + body)
        headers = {}
        while line := connection.reader.readline().strip():
            name, _, value = line.decode().partition(":")
            headers[name.lower()] = value.strip()
        is_cut_short = False
        if headers.get("transfer-encoding") != "chunked":
            content = connection.reader.read(int(headers.get("content-length", 0)))
        elif chunks is None or status != 200:
            content = connection.read_chunks()
        else:
            content = b"".join(connection.reader.read(int(connection.reader.readline(), 16) + 2) for _ in range(chunks))
            is_cut_short = True
        if is_cut_short or headers.get("connection") == "close":
            self.close()
        return Response(status, headers, content)

    def send(self, message: bytes) -> tuple[Connection, int]:
        """Sends a message and reads the status. Reconnects if the agent has closed an idle connection."""
        is_reused = self.connection is not None
        self.connection = self.connection or connect(self.address, PORT, TIMEOUT)
        try:
            self.connection.socket.sendall(message)
            if status_line := self.connection.reader.readline():
                return self.connection, int(status_line.split()[1])
            raise ConnectionError("the agent closed the connection without a response")
        except ConnectionError:
            self.close()
            if not is_reused:
                raise
        return self.send(message)
