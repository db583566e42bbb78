"""Prints each dependency of exactlog and its extras, pinned to the lowest version that pyproject.toml allows."""

import tomllib
from itertools import chain
from pathlib import Path

from packaging.requirements import Requirement

PROJECT = Path(__file__).resolve().parents[1]


def lowest_pins() -> list[str]:
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    pins = set()
    for text in chain(project["dependencies"], *project["optional-dependencies"].values()):
        requirement = Requirement(text)
        extras = f"[{','.join(sorted(requirement.extras))}]" if requirement.extras else ""
        for bound in requirement.specifier:
            if bound.operator in {">=", "=="}:
                pins.add(f"{requirement.name}{extras}=={bound.version}")
    return sorted(pins)


if __name__ == "__main__":
    print(*lowest_pins(), sep="\n")
