"""Finds the binaries to compare, and runs their commands."""

import json
import lzma
import re
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from shared import TIMEOUT


@dataclass(frozen=True)
class Binary:
    path: Path
    version: str
    protocol: int
    # The commit, or "" if the build did not record it.
    revision: str

    def run(self, arguments: Sequence[str], token: str = "", cwd: str = ".") -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [self.path, *arguments],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            cwd=cwd,
            env={"PATH": "/usr/bin:/bin", "CONSUL_HTTP_TOKEN": token},
            timeout=TIMEOUT,
            check=False,
        )


def identify(path: Path) -> Binary:
    path = path.resolve()
    described = json.loads(subprocess.check_output([path, "version", "-format=json"], timeout=TIMEOUT))
    return Binary(path, described["Lictor"]["Version"], described["Lictor"]["Protocol"], described["Revision"])


def last_release(released: Path) -> Path:
    """Returns the packed binary of the last release in the table of `released/README.md`."""
    rows = re.findall(
        r"^\| `([0-9a-f]{7,40})` \| (\d+)\.(\d+)\.(\d+) \|", (released / "README.md").read_text(), re.MULTILINE
    )
    if not rows:
        raise SystemExit(f"{released}/README.md lists no release")
    commit: str = max(rows, key=lambda row: [int(number) for number in row[1:]])[0]
    return released / commit / "lictor.xz"


def unpack(packed: Path, folder: Path) -> Binary:
    path = folder / f"lictor-{packed.parent.name}"
    path.write_bytes(lzma.decompress(packed.read_bytes()))
    path.chmod(0o755)
    return identify(path)
