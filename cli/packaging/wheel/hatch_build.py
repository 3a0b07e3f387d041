"""Adds the prebuilt programs to the wheel, and derives the wheel's platform tag from them.

LICTOR_PROGRAMS names the programs' directory, which is target/release by default. A relative path starts at the root
of the repository. The programs must run on the build machine.
"""

import os
import platform
import re
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

# The argument that makes each program print its version.
PROGRAMS = {"lictor": "version", "lictor-sim": "--version"}
# The libraries that Rust's standard library links. Every manylinux system has them.
SYSTEM_LIBRARY = re.compile(r"(lib(c|m|dl|rt|util|pthread|gcc_s)|ld-linux[\w-]*)\.so\.\d+")
# Rust requires glibc 2.17.
OLDEST_GLIBC_MINOR = 17


def output_of(*command: str | Path) -> str:
    """Runs a command, and returns its output. Fails if the command fails."""
    return subprocess.check_output(command, text=True)


def check_program(program: Path, version: str) -> None:
    """Exits with an error unless the program exists and reports the version."""
    if not program.is_file():
        sys.exit(f"{program} does not exist: run `cargo build --release`, or set LICTOR_PROGRAMS to another directory")
    reported = output_of(program, PROGRAMS[program.name])
    if not re.match(rf"{program.name} v?{re.escape(version)}\s", reported, re.IGNORECASE):
        sys.exit(f"{program} is not {program.name} {version}, the version in Cargo.toml: rebuild it")


def platform_tag(programs: list[Path]) -> str:
    """Returns the oldest manylinux tag that the programs satisfy, or a plain Linux tag if they need other libraries."""
    headers = output_of("objdump", "-p", *programs)
    if not all(SYSTEM_LIBRARY.fullmatch(library) for library in re.findall(r"NEEDED\s+(\S+)", headers)):
        return f"linux_{platform.machine()}"
    # Packed relocations are a requirement without a version number.
    headers = headers.replace("GLIBC_ABI_DT_RELR", "GLIBC_2.36")
    minor = max([OLDEST_GLIBC_MINOR, *map(int, re.findall(r"GLIBC_2\.(\d+)", headers))])
    return f"manylinux_2_{minor}_{platform.machine()}"


class ProgramsHook(BuildHookInterface):  # type: ignore[misc]  # .ci/lint does not follow imports.
    """The hook that packages the programs as scripts, so that they start without Python."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if platform.system() != "Linux":
            sys.exit("the wheel supports only Linux: use `cargo install` instead")
        for tool in ("objdump", "strip"):
            if not shutil.which(tool):
                sys.exit(f"{tool} is missing: install binutils")
        directory = Path(self.root).parents[2] / (os.environ.get("LICTOR_PROGRAMS") or "target/release")
        programs = [directory / name for name in PROGRAMS]
        self.stripped = TemporaryDirectory()
        for program in programs:
            # `metadata.version` is normalized, so it differs from Cargo's spelling of a pre-release.
            check_program(program, self.metadata.hatch.version.cached)
            copy = Path(self.stripped.name, program.name)
            output_of("strip", "-o", copy, program)
            build_data["shared_scripts"][str(copy)] = program.name
        build_data["pure_python"] = False
        build_data["tag"] = f"py3-none-{platform_tag(programs)}"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self.stripped.cleanup()
