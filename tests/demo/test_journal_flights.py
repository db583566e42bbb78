"""The event journal demo, run end to end as a subprocess."""

import re
from pathlib import Path

import pytest

from tests.demo.running import run_demo
from tests.peers.gate import in_ci

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), pytest.mark.xdist_group("own_spark")]


def test_journal_demo_reads_the_same_with_and_without_the_store(tmp_path: Path) -> None:
    told, shown = run_demo("demo.journal_flights", tmp_path)

    assert (shown["journals"], shown["events"], shown["expired"]) == (4_043, 334_264, 1)
    assert shown["answers_compared"] > 0
    assert shown["replicated_by_spark_events_per_second"] or not in_ci()
    assert re.search(r"\b575\b.*\b576\b", told)  # two writers race for event 576
    assert list(tmp_path.iterdir()) == []
