"""Find a program on the PATH, or install its conda-forge package into `.cache/` with micromamba."""

import shutil

from tests.peers.toolchain import CACHE, only_one_at_a_time, require_tools, run_tool


def conda_forge_program(name: str, *, package: str | None = None) -> str:
    """Return the path of a program, whose package has its name by default. Raises `PeerMissingError`."""
    if installed := shutil.which(name):
        return installed
    package = package or name
    root = CACHE / package
    with only_one_at_a_time(package):
        if not (root / "bin" / name).exists():
            require_tools("micromamba")
            run_tool(["micromamba", "create", "--yes", "--prefix", root, "--channel", "conda-forge", package])
    return str(root / "bin" / name)
