"""A minimal HTTP/1.1 client. A run makes several hundred thousand requests, and `http.client` would take most of its time."""

import socket


class Connection:
    def __init__(self, address: str, port: int, timeout: float) -> None:
        self.socket = socket.create_connection((address, port), timeout)
        self.reader = self.socket.makefile("rb")

    def close(self) -> None:
        self.reader.close()
        self.socket.close()

    def request(self, method: str, path: str, secret: str, body: bytes) -> tuple[int, bytes]:
        """Returns the status and the body of the response."""
        token = f"X-Consul-Token: {secret}\r\n" if secret else ""
        head = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\n{token}Content-Length: {len(body)}\r\n\r\n"
        self.socket.sendall(head.encode() + body)
        status_line = self.reader.readline()
        if not status_line:
            raise ConnectionError(f"the agent closed the connection instead of answering {method} {path}")
        headers = {}
        while line := self.reader.readline().strip():
            name, _, value = line.lower().partition(b":")
            headers[name] = value.strip()
        is_chunked = headers.get(b"transfer-encoding") == b"chunked"
        return int(status_line.split()[1]), self.read_chunks() if is_chunked else self.reader.read(
            int(headers[b"content-length"])
        )

    def read_chunks(self) -> bytes:
        body = b""
        while True:
            size = int(self.reader.readline(), 16)
            body += self.reader.read(size + 2)[:size]
            if size == 0:
                return body
