"""The HTTP client of the subjects that need only Python's standard library."""

import http.client
import json
import os
from typing import Any


def call(method: str, path: str, body: Any = None, timeout: float | None = 4) -> tuple[int, Any, int]:
    """Returns the status, the JSON and the index of a response. The status is 0 if the connection fails."""
    connection = http.client.HTTPConnection(os.environ["CONSUL_HTTP_ADDR"], timeout=timeout)
    try:
        connection.request(method, "/v1/" + path, body and json.dumps(body))
        response = connection.getresponse()
        text = response.read()
        value = json.loads(text) if response.status == 200 and text else None
        return response.status, value, int(response.getheader("X-Consul-Index", "0"))
    except (OSError, http.client.HTTPException):
        return 0, None, 0
    finally:
        connection.close()
