"""Prints requirements for the lowest or the newest versions that pyproject.toml allows."""

import argparse
import tomllib
from itertools import chain
from pathlib import Path

from packaging.requirements import Requirement

PROJECT = Path(__file__).resolve().parents[1]


def declared() -> list[str]:
    """Return the dependencies of exactlog and of its extras."""
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    return sorted({*chain(project["dependencies"], *project["optional-dependencies"].values())})


def lowest_pins() -> list[str]:
    pins = set()
    for requirement in map(Requirement, declared()):
        extras = f"[{','.join(sorted(requirement.extras))}]" if requirement.extras else ""
        for bound in requirement.specifier:
            if bound.operator in {">=", "=="}:
                pins.add(f"{requirement.name}{extras}=={bound.version}")
    return sorted(pins)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("versions", choices=["lowest", "newest"])
    print(*lowest_pins() if parser.parse_args().versions == "lowest" else declared(), sep="\n")
