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
        "lictor validate with max_protocol=13",
        "is refused: .*max_protocol.*",
        "Protocol 14 is the oldest that agents speak. Raising the limit silently would prevent the intended rollback.",
    ),
    Intended(
        r"GET /v1/openapi\.json.*",
        r"body\.paths\./v1/catalog/services\.get\.responses\.200\.headers\.X-Lictor-Warning disappears",
        "The header marked a list that a server of 0.4.0 or earlier had not filtered. Such a request now fails.",
    ),
]
