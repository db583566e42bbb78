"""The default heap fits the machine or container, and no default outlasts its purpose or replaces a user's setting."""

import os
from contextlib import ExitStack
from unittest.mock import Mock

import pytest

from exactlog.pipeline.spark.memory import ARROW_BYTES, default_heap, heap_mib, limited_arrow_batches, usable_bytes


@pytest.mark.parametrize(("gib", "mib"), [(2, 1024), (8, 2048), (256, 4096)])
def test_heap_is_a_quarter_of_the_memory_within_bounds(gib, mib):
    assert heap_mib(gib * 2**30) == mib


@pytest.mark.parametrize(
    ("membership", "limits"),
    [
        ("0::/", {"memory.max": "5000\n"}),
        ("0::/jobs.slice/a.service", {"jobs.slice/memory.max": "5000\n", "jobs.slice/a.service/memory.max": "max\n"}),
        ("5:cpu,cpuacct:/docker/a\n4:memory:/docker/a", {"memory/memory.limit_in_bytes": "5000\n"}),
    ],
    ids=["container", "service", "cgroup v1"],
)
def test_limit_of_a_control_group_replaces_the_machines_memory(tmp_path, membership, limits):
    assert usable_bytes(tmp_path) > 5000
    files = {"proc/self/cgroup": membership} | {f"sys/fs/cgroup/{name}": text for name, text in limits.items()}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)

    assert usable_bytes(tmp_path) == 5000


@pytest.mark.parametrize("own", [{}, {"SPARK_DRIVER_MEMORY": "700m"}, {"SPARK_MEM": "700m"}])
def test_default_heap_yields_to_the_environment_and_does_not_stay_in_it(monkeypatch, own):
    with monkeypatch.context() as patch:
        patch.setattr(os, "environ", dict(own))
        with default_heap():
            assert os.environ == (own or {"SPARK_DRIVER_MEMORY": f"{heap_mib(usable_bytes())}m"})
        assert os.environ == own


def test_arrow_limit_lasts_until_the_last_of_two_overlapping_writes_has_ended():
    settings = {}
    spark = Mock(conf=Mock(get=settings.get, set=settings.__setitem__, unset=settings.pop))

    with ExitStack() as second:
        with limited_arrow_batches(spark):
            second.enter_context(limited_arrow_batches(spark))
        assert ARROW_BYTES in settings
    assert settings == {}


def test_session_that_has_ended_does_not_hide_the_error_of_the_write():
    spark = Mock(conf=Mock(get={}.get, unset=Mock(side_effect=ConnectionRefusedError)))

    with pytest.raises(MemoryError), limited_arrow_batches(spark):
        raise MemoryError
