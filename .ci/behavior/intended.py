"""The intended differences from the last release. Any other difference fails the check, and so does an unused entry.

An entry needs a reason. If the release's manual describes the old result, the changelog also needs an upgrade step.
"""

import re
from dataclasses import dataclass

from findings import Finding


@dataclass(frozen=True)
class Intended:
    # Regular expressions for the whole request and the whole difference, as the report prints them.
    request: str
    difference: str
    reason: str
    # A regular expression for the token's name.
    token: str = ".*"

    def matches(self, finding: Finding) -> bool:
        pairs = ((self.request, finding.request), (self.difference, finding.difference), (self.token, finding.token))
        return all(re.fullmatch(*pair) for pair in pairs)


INTENDED = [
    Intended(
        r"lictor kv (put|delete) -modify-index=\S+ app/.*",
        "exit 0 becomes exit 1",
        "Without -cas, the command would drop the condition.",
    ),
    Intended(
        r"PUT /v1/snapshot\?from-datacenter=(true|false)",
        "200 becomes 409",
        "A restore refuses a snapshot of another datacenter than the named one. 0.7.0 ignores the parameter.",
    ),
    Intended(
        "lictor agent with (services=.* service|checks=.* check)=.*",
        "is refused: .*two (services|checks of the node) have the ID.*",
        "A repeated ID in the configuration made one definition replace the other.",
    ),
    Intended(
        r"(PUT|POST|DELETE) /v1/\S*\?((unknown|relay-factor)=\w*|(cas|flags|generation|wan)=(invalid)?|(recurse|prune)=false).*",
        r"\d+.* becomes 400",
        "A write refuses an unknown or malformed parameter, and a false value of a flag that widens it.",
    ),
    Intended(
        r"(PUT|DELETE) /v1/\S*\?(enable|to|tag|address)=\S*&\2=.*",
        r"\d+.* becomes 400",
        "A write refuses a parameter with several values, because it would drop all but one.",
    ),
    Intended(
        r"GET /v1/operator/storage\?limit=(invalid)?",
        "500 becomes 400",
        "A malformed number is the caller's mistake.",
    ),
    Intended(
        r'(PUT|POST|DELETE) /v1/\S* \{"\w+": "other"\}( at .*)?',
        r"\d+.* becomes 400",
        "A write refuses an unknown field, because dropping it could widen the write or remove a condition.",
    ),
    Intended(
        r"(GET|PUT|POST) /v1/\S*[?&](all-tags|consistent|global|keys|logjson|passing|pretty|raw|recurse|stale|ttl|wan)=false.*",
        ".*",
        "A flag with a false value is off.",
    ),
    Intended(
        r"GET /v1/openapi\.json.*",
        r"body\.components\.(parameters\.(purge|delete)|schemas\.(Flag|ServiceUpdate))\.description changes from .*",
        "The rules for false flags and unknown fields apply to all endpoints.",
    ),
    Intended(
        r"GET /v1/openapi\.json.*",
        r"body\..*\.Timeout\.description changes from .*",
        "A check without a timeout waits 10 s, as in Consul. The shorter default failed healthy services.",
    ),
    Intended(
        r"GET /v1/openapi\.json.*",
        r"body\.(paths\./v1/(event/list\.get\.parameters|kv/\{key\}\.get\.responses\.200|session/create\.put\.requestBody)"
        r"|components\.(headers\.X-Consul-Index|parameters\.flags|schemas\.NewSession)"
        r"|components\.schemas\.(ServiceUpdate\.(examples|properties\.SetMeta)|JwtConfig\.properties\.\w+Leeway\.anyOf)"
        r'|.*\.format changes from "uint64"|.*\.ExpirationTime\.description).*',
        "OpenAPI Generator's clients did not compile, had 32-bit numbers, or lost types and digits.",
    ),
    Intended(
        r"GET /v1/openapi\.json.*",
        r"body\.(tags\[ #\d+\]\.name|components\.responses\.Status409\.description) changes from .*",
        "Enrollment adds causes of status 409, and a tag, which shifts the sorted positions of the others.",
    ),
    Intended(
        "lictor validate with max_protocol=13",
        "is refused: .*max_protocol.*",
        "Protocol 14 is the oldest that agents speak. Raising the limit silently would prevent the intended rollback.",
    ),
    Intended(
        r"GET /v1/openapi\.json.*",
        r"body\.paths\./v1/catalog/services\.get\.responses\.200\.headers\.X-Lictor-Warning disappears",
        "The header marked a list that a server of 0.4.0 or earlier had not filtered. Such a request now fails.",
    ),
    Intended(
        r"GET /v1/agent/metrics.*",
        r".*lictor[._]scripts[._]open.*",
        "The gauge reported that every local user could register scripts without a setting, which is no longer possible.",
    ),
    Intended(
        r"GET /v1/openapi\.json.*",
        r"body\.info\.description changes from .*",
        "The description gives the default of acl_enforce_version_8, which left agents, nodes and sessions open.",
    ),
    Intended(
        r'lictor validate with \S+=\{"key": "text"\}',
        "is refused: .*unknown key key in .*",
        "An unknown key in an ignored setting may be a guard after a misplaced brace.",
    ),
    Intended(
        r"lictor validate with audit\.(sink|reads|refuse_writes_on_failure)=.*",
        "is refused: .*audit.enabled is not set.*",
        "The agent recorded nothing, although an audit log was configured.",
    ),
    Intended(
        r"lictor validate with (acl_enforce_version_8|acl_master_token|acl\.tokens\.(master|initial_management))=.*",
        "is refused: .*access control is disabled.*",
        "Every request was allowed, although a guard was configured.",
    ),
    Intended(
        r"lictor (validate|agent) with tls\.(https|grpc)\.verify_server_hostname=.*",
        "is refused: .*move it to tls.internal_rpc.*",
        "The guard has no effect in this block, so any certificate could act as a server.",
    ),
    Intended(
        r"lictor validate with ports\..*",
        "is refused: .*need the same port.*",
        "The agent could start on no machine.",
    ),
    Intended(
        r"lictor status.* -format=json.*",
        r"output\.\S*Causes\[.*",
        "The checks of a service share a cause only if they fail alike. One node was given another node's error.",
    ),
]
