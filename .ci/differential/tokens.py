"""The names that requests and rules use, and random narrow tokens."""

from dataclasses import dataclass
from random import Random

# Few names, some of them prefixes of others, so that requests, stored objects and rules collide.
AGENT = "n0"
NODES = ("n1", "n1x", "n2")
SERVICES = ("web", "web-2", "pay")
KEYS = ("a", "a/", "a/b", "a/b/c", "a/c", "ab", "b/x/y", "b/z")
KEY_PREFIXES = ("", "a", "a/", "a/b", "a/b/", "b", "b/", "b/x/")
QUERIES = ("q", "q-1", "r")
EVENTS = ("deploy", "deploy-2", "ping")

# The exact names and the prefixes for each kind of rule.
NAMES = {
    "key": (KEYS, KEY_PREFIXES),
    "node": ((AGENT, *NODES), ("", "", "n", "n1")),
    "service": ((*SERVICES, "consul"), ("", "", "web", "p")),
    "session": ((AGENT, *NODES), ("", "n1")),
    "query": (QUERIES, ("", "q")),
    "event": (EVENTS, ("", "deploy")),
    "agent": ((AGENT, "n1"), ("", "n")),
}
UNNAMED = ("operator", "keyring", "acl")
# Among rules for the same name, the later level in this list takes precedence.
LEVELS = ("read", "list", "write", "deny")


@dataclass(frozen=True)
class Rule:
    kind: str
    level: str
    name: str = ""
    is_prefix: bool = True

    def __str__(self) -> str:
        if self.kind in UNNAMED:
            return f'{self.kind} = "{self.level}"'
        return f'{self.kind}{"_prefix" if self.is_prefix else ""} "{self.name}" {{ policy = "{self.level}" }}'


Policy = tuple[Rule, ...]


@dataclass
class Token:
    """A token that both sides store under the same accessor and secret. Requests without a token have the secret ""."""

    accessor: str
    secret: str
    policies: tuple[Policy, ...] = ()
    identities: tuple[str, ...] = ()
    has_role: bool = False
    is_deleted: bool = False

    def rules(self) -> list[Rule]:
        rules = [rule for policy in self.policies for rule in policy]
        for service in self.identities:
            rules += [Rule("service", "write", service, False), Rule("service", "read"), Rule("node", "read")]
        return rules

    def level(self, kind: str, name: str = "") -> str:
        """Returns the token's access to a name. Only the list of intended differences uses this model."""
        matching = [
            rule
            for rule in self.rules()
            if rule.kind == kind and (name.startswith(rule.name) if rule.is_prefix else name == rule.name)
        ]
        best = max(
            matching, key=lambda rule: (not rule.is_prefix, len(rule.name), LEVELS.index(rule.level)), default=None
        )
        return best.level if best and not self.is_deleted else "deny"

    def reads(self, kind: str, name: str = "") -> bool:
        return self.level(kind, name) != "deny"

    def writes(self, kind: str, name: str = "") -> bool:
        return self.level(kind, name) == "write"

    def __str__(self) -> str:
        if self.secret == ROOT.secret:
            return "management"
        parts = [" ".join(map(str, policy)) for policy in self.policies]
        parts += [f"service identity {name}" for name in self.identities]
        prefix = "deleted: " if self.is_deleted else "" if self.secret else "anonymous: "
        return prefix + (" | ".join(parts) or "no rules")


ROOT = Token("", "root", (tuple(Rule(kind, "write") for kind in (*NAMES, *UNNAMED)),))
ANONYMOUS_ACCESSOR = "00000000-0000-0000-0000-000000000002"


def uuid(rng: Random) -> str:
    digits = f"{rng.getrandbits(128):032x}"
    return "-".join((digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:]))


def random_policy(rng: Random, kinds: tuple[str, ...]) -> Policy:
    """Returns a few rules of these kinds, at most one for each name."""
    rules = {}
    for kind in rng.choices(kinds, k=rng.randint(1, 7)):
        level = rng.choice(("read", "read", "write", "write", "write", "deny", "list" if kind == "key" else "write"))
        if kind in UNNAMED:
            rule = Rule(kind, level)
        else:
            is_prefix = rng.random() < 0.6
            rule = Rule(kind, level, rng.choice(NAMES[kind][is_prefix]), is_prefix)
        rules[rule.kind, rule.name, rule.is_prefix] = rule
    return tuple(rules.values())


def random_token(rng: Random, kinds: tuple[str, ...]) -> Token:
    policies = tuple(random_policy(rng, kinds) for _ in range(rng.choice((0, 1, 1, 1, 1, 2, 2, 2))))
    identities = (rng.choice(SERVICES),) if rng.random() < (0.15 if policies else 0.8) else ()
    return Token(uuid(rng), uuid(rng), policies, identities, has_role=rng.random() < 0.2)
