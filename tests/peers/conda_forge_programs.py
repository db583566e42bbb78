"""Find a program on the PATH, or install its conda-forge package into `.cache/` with micromamba."""

import shutil

from tests.peers.toolchain import CACHE, only_one_at_a_time, require_tools, run_tool


def conda_forge_program(name: str) -> str:
    """Return the path of the program of a package with the same name. Raise `PeerMissingError` without micromamba."""
    if installed := shutil.which(name):
        return installed
    root = CACHE / name
    with only_one_at_a_time(name):
        if not (root / "bin" / name).exists():
            require_tools("micromamba")
            run_tool(["micromamba", "create", "--yes", "--prefix", root, "--channel", "conda-forge", name])
    return str(root / "bin" / name)
