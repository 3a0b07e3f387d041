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


# The fields of an instance that the unfiltered list of services does not show.
HIDDEN_FIELDS = r"(ServiceMeta\.owner|ServicePort|Node|NodeMeta\.rack) == \S+"
LISTED_FIELDS = r'("blue" in ServiceTags|ServiceName == "web")'
REFUSED = "(200|403 Permission denied) becomes 400"

INTENDED = [
    *(
        Intended(
            release,
            r"lictor lock .*",
            r"output\.lines\[(Error running handler: )?exit status \S+\] disappears",
            "A failure was appended to the command's own output. Consul 1.10 reports it on standard error.",
        )
        for release in ("0.4.0", "0.5.0")
    ),
    Intended(
        "0.4.0",
        r"\w+ /v1/\S+\?datacenter=dc2(&\S+)?",
        r"\d+ becomes 500",
        "?datacenter was ignored, so the local datacenter answered a request for another one.",
    ),
    Intended(
        "0.4.0",
        r"GET /v1/kv/(app/)?\?seperator=/&keys",
        r"body\[((app|private)/\S*[^/]\] disappears|\S+/\] appears)",
        "Consul's spelling ?seperator was ignored, so the keys below the separator were listed.",
    ),
    *(
        Intended(
            release,
            r"GET /v1/health/service/\w+\?passing=false",
            r"body\[[^]]+\] appears",
            "?passing=false hid the instances that are not passing.",
        )
        for release in ("0.4.0", "0.5.0")
    ),
    *(
        Intended(
            release,
            r"GET /v1/operator/autopilot/(health|state)\b.*|lictor operator autopilot state\b.*",
            r'(body|output)\.Servers.+\.Version changes from "" to "1\.10\.0"',
            "Autopilot reported no version.",
        )
        for release in ("0.4.0", "0.5.0")
    ),
    Intended(
        "0.4.0",
        r"GET /v1/health/service/\w+\?(sg|sameness-group)=\w+",
        "200 becomes 400",
        "A request for a sameness group got the local instances, although no such group exists.",
    ),
    Intended(
        "0.4.0",
        r"GET /v1/acl/tokens\?authmethod-ns=\w+",
        REFUSED,
        "A request for the tokens of another namespace's auth method got all local tokens.",
    ),
    Intended(
        "0.4.0",
        rf"GET /v1/catalog/services\?filter=({LISTED_FIELDS}|{HIDDEN_FIELDS})",
        r"body\.(billing|consul|web\[green\]) disappears",
        "The filter was ignored, so services and tags that do not match were listed.",
    ),
    Intended(
        "0.4.0",
        rf"GET /v1/catalog/services\?filter={HIDDEN_FIELDS}",
        r"body\.web disappears",
        "The filter was ignored. Without node:read, the token sees no instance that has these fields, so none matches.",
        token="services",
    ),
    Intended(
        "0.4.0",
        r'GET /v1/catalog/services\?filter=(invalid|not valid \(|(Meta\.rack|Status|Name|"blue" in (Service\.)?Tags)\b.*)',
        "200 becomes 400",
        "A malformed filter, or one with a field that instances lack, was accepted and selected everything.",
    ),
    Intended(
        "0.4.0",
        r'GET /v1/agent/members\?filter=(invalid|not valid \(|("blue" in )?(Service|Node|Meta|Status).*?)( at server1)?',
        "200 becomes 400",
        "A malformed filter, or one that does not fit the fields of members, was accepted and selected everything.",
    ),
    Intended(
        "0.4.0",
        r'GET /v1/agent/members\?filter=("blue" in Tags|Name != "server1" .*)',
        r"body\[(client1|server1)\] disappears",
        "The filter was ignored, so members that do not match were listed.",
    ),
    Intended(
        "0.4.0",
        r"GET /v1/(config|catalog/gateway-services)/web\?filter=.+",
        "400 becomes 200",
        "The filter of an empty list was checked against the fields of another endpoint, and so was refused.",
    ),
    Intended(
        "0.4.0",
        r"DNS \w+ failover\.query(\.dc1)?\.consul over \w+",
        "rcode 3 becomes rcode 2",
        "NXDOMAIN let resolvers cache that no instance exists, although the failover datacenter was only unreachable.",
    ),
    Intended(
        "0.4.0",
        r"(GET|POST) /v1/changes\?index=1&wait=1ms\S*",
        r'body\.(Type changes from "change" to "heartbeat"|(Merged|Services) disappears)',
        "The stream reported a change of a service although the token can see none of its instances.",
        token="services",
    ),
    Intended(
        "0.4.0",
        r"GET /v1/operator/keyring\?local-only=true",
        r"body\[.*\] disappears",
        "?local-only was ignored, so the keys of the WAN pool were listed too.",
    ),
    Intended(
        "0.4.0",
        r"(POST|PUT|DELETE) /v1/operator/keyring\?local-only=true",
        "(200|500) becomes 400",
        "A change that was meant for one datacenter was applied to all of them.",
    ),
    Intended(
        "0.4.0",
        r"PUT /v1/agent/force-leave/ext1\?wan=(1|true|invalid|)",
        REFUSED,
        "?wan was ignored, so a request for the WAN pool removed the member of that name from the LAN pool.",
    ),
    Intended(
        "0.4.0",
        r"PUT /v1/exec\?datacenter=dc2",
        r"body\[.*",
        "?datacenter was ignored, so a job for another datacenter ran in the local one.",
    ),
    Intended(
        "0.4.0",
        r"GET /v1/acl/token/[^?]+\?expanded=true",
        r"body\.(ExpandedPolicies|ResolvedByAgent) appears",
        "?expanded was ignored, so the resolving agent and the policies that acl:read may see were missing.",
        token="auditor",
    ),
    *(
        Intended(
            release,
            r"GET /v1/acl/tokens\?servicename=\w+",
            "400 becomes 200",
            "Consul's filter by service identity was refused.",
            token="management|auditor",
        )
        for release in ("0.4.0", "0.5.0")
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
]
