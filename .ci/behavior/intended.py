"""The intended differences from the releases. Any other difference fails the check, and so does an unused entry.

An entry needs a reason why the release's result was wrong. If a program could have relied on that result, restore it.
"""

import re
from dataclasses import dataclass

from findings import Finding


@dataclass(frozen=True)
class Intended:
    release: str
    # Regular expressions for the whole request and the whole difference, as the report prints them.
    request: str
    difference: str
    reason: str
    # A regular expression for the token's name.
    token: str = ".*"

    def matches(self, finding: Finding) -> bool:
        pairs = ((self.request, finding.request), (self.difference, finding.difference), (self.token, finding.token))
        return self.release == finding.release and all(re.fullmatch(*pair) for pair in pairs)


# Filters on the fields that the unfiltered list of services shows.
LISTED_FIELDS = r'("blue" in ServiceTags|ServiceName == "web")'

INTENDED = [
    Intended(
        "0.5.0",
        r"lictor lock .*",
        r"output\.lines\[(Error running handler: )?exit status \S+\] disappears",
        "A failure was appended to the command's own output. Consul 1.10 reports it on standard error.",
    ),
    Intended(
        "0.5.0",
        r"GET /v1/health/service/\w+\?passing=false",
        r"body\[[^]]+\] appears",
        "?passing=false hid the instances that are not passing.",
    ),
    Intended(
        "0.5.0",
        r"GET /v1/operator/autopilot/(health|state)\b.*|lictor operator autopilot state\b.*",
        r'(body|output)\.Servers.+\.Version changes from "" to "1\.10\.0"',
        "Autopilot reported no version.",
    ),
    Intended(
        "0.5.0",
        r"GET /v1/acl/tokens\?servicename=\w+",
        "400 becomes 200",
        "Consul's filter by service identity was refused.",
        token="management|auditor",
    ),
    Intended(
        "0.5.0",
        r"GET /v1/acl/token/[^?]+\?expanded=(true|)",
        "400 becomes 200",
        "The request was refused, although 0.4.0 and Consul return the token.",
        token="management|auditor",
    ),
    Intended(
        "0.5.0",
        rf"GET /v1/catalog/services\?filter={LISTED_FIELDS}",
        r"body\.web(\[green\])? appears",
        "A filter on names or tags needed node:read, and so hid what the same token sees in the unfiltered list.",
        token="services|app",
    ),
    Intended(
        "0.5.0",
        r"GET /v1/query/failover/execute(\?\S+)?",
        "500 becomes 200",
        "An empty result was an error if a failover datacenter was unreachable, although 0.4.0 and Consul return it.",
    ),
    Intended(
        "0.5.0",
        r"lictor acl (policy (read|update) -id|(role|token) (create|update) -(append-)?policy-id)=00000000( .*)?",
        "exit 1 becomes exit 0",
        "A second built-in policy made this prefix ambiguous. In 0.4.0 it selects global-management.",
        token="management",
    ),
    Intended(
        "0.5.0",
        r"PUT /v1/agent/force-leave/ext1\?wan=false",
        "400 becomes 200",
        "wan=false selected the WAN pool.",
        token="management",
    ),
    Intended(
        "0.6.0",
        r"lictor (kv (put|get|export)|catalog services|watch) .*Zürich.*",
        "exit 1 becomes exit 0",
        "Commands refused a token outside ASCII, which 0.5.0 sends.",
        token="non-ascii",
    ),
    Intended(
        "0.6.0",
        "HTTP check (header|host|redirect)",
        "critical becomes passing",
        "A header value outside ASCII failed the check of a healthy service. 0.5.0 and Consul send the value.",
    ),
    Intended(
        "0.6.0",
        "HTTP handler of a watch",
        "refused becomes delivered",
        "A header value outside ASCII kept the handler from being called. 0.5.0 sends the value.",
    ),
]
