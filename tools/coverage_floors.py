"""Compare the last test run's coverage with the project's minimums, and exit with 1 if one is missed.

`make check` runs this after pytest has written `.coverage`.
"""

import json
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

from coverage import Coverage
from coverage.exceptions import NoDataError


class Floor(NamedTuple):
    """A minimum coverage, in percent.

    `measure` is a key of coverage's JSON report; `percent_covered` counts lines and branches together.
    """

    name: str
    include: str
    measure: str
    percent_min: float


FLOORS = (
    Floor("all code", include="src/exactlog/*", measure="percent_covered", percent_min=80),
    Floor("the core", include="src/exactlog/core/*", measure="percent_covered", percent_min=95),
    Floor("the core's branches", include="src/exactlog/core/*", measure="percent_branches_covered", percent_min=95),
)


def measured_percent(coverage: Coverage, floor: Floor) -> float:
    """Return the measured coverage of the files that `floor` includes.

    Raises:
        NoDataError: None of these files was measured.
    """
    with tempfile.TemporaryDirectory() as folder:
        report = Path(folder) / "coverage.json"
        coverage.json_report(include=[floor.include], outfile=str(report))
        return float(json.loads(report.read_text())["totals"][floor.measure])


def main() -> int:
    """Print the result for each minimum, then the uncovered lines if any minimum was missed."""
    coverage = Coverage(messages=False)
    coverage.load()
    missed = []
    for floor in FLOORS:
        percent = measured_percent(coverage, floor)
        if percent < floor.percent_min:
            missed.append(floor)
        verdict = "TOO LOW" if floor in missed else "ok"
        print(f"coverage of {floor.name}: {percent:.1f} %, at least {floor.percent_min:g} %: {verdict}")
    if missed:
        coverage.report(include=sorted({floor.include for floor in missed}), show_missing=True, skip_covered=True)
    return 1 if missed else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except NoDataError as error:
        sys.exit(f"No coverage data was found ({error}). Run make check.")
