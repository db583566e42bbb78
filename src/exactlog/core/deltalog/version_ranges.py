"""A set of versions, stored as runs of consecutive numbers.

A delta log may hold 100,000 versions in commit files and packs. Membership is a binary search over the runs, and an
intact log has only one run.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator

from msgspec import Struct

from exactlog.core.deltalog.log_path import CompactedName
from exactlog.core.model.ids import DeltaVersion


class VersionRun(Struct, frozen=True):
    """An inclusive range of consecutive versions."""

    first_version: DeltaVersion
    last_version: DeltaVersion


class VersionRanges:
    """The versions in a set of commit files and packs.

    Attributes:
        runs: the runs in ascending order, separated by gaps.
    """

    __slots__ = ("runs",)

    def __init__(self, versions: Iterable[DeltaVersion] = (), packs: Iterable[CompactedName] = ()) -> None:
        self.runs: list[VersionRun] = []
        spans = [(version, version) for version in versions]
        spans += [(pack.first_version, pack.last_version) for pack in packs]
        for first_version, last_version in sorted(spans):
            self._add(first_version, last_version)

    def __contains__(self, version: DeltaVersion) -> bool:
        return self.run_of(version) is not None

    def __iter__(self) -> Iterator[DeltaVersion]:
        for run in self.runs:
            yield from map(DeltaVersion, range(run.first_version, run.last_version + 1))

    def __len__(self) -> int:
        return sum(run.last_version - run.first_version + 1 for run in self.runs)

    def __bool__(self) -> bool:
        return bool(self.runs)

    def run_of(self, version: DeltaVersion) -> VersionRun | None:
        """Return the run that contains the version, or None."""
        index = bisect_right(self.runs, version, key=_first_version) - 1
        if index < 0 or self.runs[index].last_version < version:
            return None
        return self.runs[index]

    def add_newest(self, version: DeltaVersion) -> None:
        """Add a version, which must not be below any version in the set."""
        self._add(version, version)

    def _add(self, first_version: DeltaVersion, last_version: DeltaVersion) -> None:
        before = self.runs[-1] if self.runs else None
        if before is None or first_version > before.last_version + 1:
            self.runs.append(VersionRun(first_version, last_version))
        elif last_version > before.last_version:
            self.runs[-1] = VersionRun(before.first_version, last_version)


def _first_version(run: VersionRun) -> DeltaVersion:
    return run.first_version
