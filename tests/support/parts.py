"""Divides the full tier into the parts of `make test-full`.

A test belongs to the first part in `PARTS` that accepts it, and the last part accepts every test. The rules use
folders, markers and fixtures, so a new test file needs no entry here. Split a part that takes more than 20 minutes on
two cores.
"""

from collections.abc import Iterable
from fnmatch import fnmatch
from pathlib import Path
from typing import NamedTuple

import pytest
from hypothesis import is_hypothesis_test

from tests.support.tiers import select_tier

TESTS = Path(__file__).resolve().parents[1]


class Part(NamedTuple):
    """A part of the full tier.

    Attributes:
        name: the value of `PART`.
        files: the patterns of the files that may hold its tests, relative to `tests/`. It imports no other test file.
        trait: the result of `traits_of` that a test must also have, if any.
        is_serial: whether it runs one test at a time, because its tests start Java servers or Spark.
    """

    name: str
    files: tuple[str, ...] = ("*",)
    trait: str | None = None
    is_serial: bool = False

    def collects(self, file: str) -> bool:
        return any(fnmatch(file, pattern) for pattern in self.files)

    def accepts(self, file: str, traits: set[str]) -> bool:
        return (self.trait is None or self.trait in traits) and self.collects(file)


_SPARK_CLUSTERS = ("pipeline/test_cluster.py", "pipeline/test_spark_connect.py", "simulation/test_spark.py")
PARTS = (
    Part("quick", trait="same in make test"),
    Part("durability", ("durability/*", "property/*"), "no peer"),
    Part("web", ("http/*",)),
    Part("clients", ("conformance/clients/*",)),
    Part("cluster", ("cluster/*",), "no peer"),
    Part("failover", ("cluster/*",), is_serial=True),
    Part("kafka", ("conformance/*", "security/*"), "peer", is_serial=True),
    Part("lakes", ("pipeline/test_lake_*", "contract/test_object_stores.py"), is_serial=True),
    Part("spark-gigabytes", ("pipeline/test_gigabytes.py",), is_serial=True),
    Part("spark-journal", ("pipeline/test_journal_*", "pipeline/test_jobs_*"), is_serial=True),
    Part("spark-sink", ("pipeline/test_sink*", "pipeline/*_copy.py", "pipeline/*_kafka.py"), is_serial=True),
    Part("spark-clusters", _SPARK_CLUSTERS, "own Spark", is_serial=True),
    Part("spark-programs", ("pipeline/*",), "own Spark", is_serial=True),
    Part("spark", ("pipeline/*",), is_serial=True),
    Part("demo", ("demo/*",), is_serial=True),
    Part("packaging", ("packaging/*",), is_serial=True),
    Part("deploy", ("deploy/*",), is_serial=True),
    Part("peer-sqlite", ("peers/test_oldest_sqlite.py",), "peer", is_serial=True),
    Part("peer-servers", ("peers/*",), "peer", is_serial=True),
    Part("peer-contracts", ("contract/*",), "peer", is_serial=True),
    Part("peer-searches", ("simulation/*",), "peer", is_serial=True),
    Part("peers", trait="peer", is_serial=True),
    Part("interruptions", ("contract/interruptions/*",)),
    Part("permissions", ("contract/permissions/*",)),
    Part("libraries", ("unit/pipeline/*", "unit/wal/*", "unit/journal/*", "conformance/event*")),
    Part("core"),
)
PARTS_BY_NAME = {part.name: part for part in PARTS}


def traits_of(item: pytest.Item, *, is_quick: bool) -> set[str]:
    """Return the traits of a test that the rules use. `is_quick` is whether the quick tier runs it."""
    fixtures = getattr(item, "fixturenames", ())
    if item.get_closest_marker("peer") or "etcd_program" in fixtures:
        group = item.get_closest_marker("xdist_group")
        shares_a_server = "spark" in fixtures or (group is not None and group.args != ("own_spark",))
        return {"peer"} if shares_a_server else {"peer", "own Spark"}
    # The full tier runs a property with more examples, so `make test` does not replace that run.
    is_property = is_hypothesis_test(getattr(item, "obj", None)) or item.path.is_relative_to(TESTS / "property")
    return {"no peer", "same in make test"} if is_quick and not is_property else {"no peer"}


def part_of(file: str, traits: set[str]) -> Part:
    return next(part for part in PARTS if part.accepts(file, traits))


def select_part(items: Iterable[pytest.Item], part: Part) -> set[pytest.Item]:
    items = list(items)
    quick = select_tier(items, "quick")
    files = {path: path.relative_to(TESTS).as_posix() for path in {item.path for item in items}}
    return {item for item in items if part_of(files[item.path], traits_of(item, is_quick=item in quick)) is part}


def is_outside(path: Path, part: Part) -> bool:
    """Return whether `path` is a test file that cannot hold a test of the part."""
    is_test_file = path.match("test_*.py") and path.is_relative_to(TESTS)
    return is_test_file and not part.collects(path.relative_to(TESTS).as_posix())
