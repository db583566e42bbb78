"""Helpers for tests that run members."""

import hashlib
from pathlib import Path

from confluent_kafka import Producer

from exactlog.cluster.disk.names import is_directory, replicated_names
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.storage.verify.data_directory import verify_data_directory
from tests.support.transactional_clients import consume

FAST = {"cluster.timeout.ms": 900, "controlled.shutdown.enable": False}
"""Without a handover at shutdown, no member changes its files after the leader has stopped."""
WAIT_S = 60


def new_producer(address, **settings):
    """Return an idempotent producer that reconnects quickly."""
    quick = {"reconnect.backoff.max.ms": 100, "retry.backoff.max.ms": 100, "linger.ms": 0, "log_level": 0}
    return Producer({"bootstrap.servers": address, "enable.idempotence": True, **quick, **settings})


def produce(producer, topic, values):
    """Write values to partition 0, and wait until all are acknowledged."""
    errors = []
    for value in values:
        producer.produce(topic, value, partition=0, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(WAIT_S) == 0
    assert errors == [None] * len(values)


def values_of(address, topic):
    return consume(address, topic)[0]


def numbered(start, stop, size=0):
    return [str(number).encode().ljust(size) for number in range(start, stop)]


def contents(disk, root):
    """Return the files that members share, by relative path. A directory's content is None."""
    found, unvisited = {}, replicated_names(disk, root)
    while unvisited:
        name = unvisited.pop()
        if is_directory(disk, f"{root}/{name}"):
            found[name] = None
            unvisited += [f"{name}/{child}" for child in disk.list_names(f"{root}/{name}")]
        else:
            found[name] = disk.read_file(f"{root}/{name}")
    return found


def replicated_files(directory: Path):
    """Return a digest of every file that members share, by relative path."""
    return {
        str(path.relative_to(directory)): hashlib.sha256(path.read_bytes()).hexdigest()
        for path in directory.rglob("*")
        if path.is_file() and path.relative_to(directory).parts[0] not in ("cluster", "lock")
    }


def assert_identical_and_clean(directories, expected_notes=()):
    """Check stopped members, whose leader was shut down first. Verification may find only the expected kinds."""
    first, *others = map(replicated_files, directories)
    assert any(name.endswith(".log") for name in first)
    for other in others:
        assert other == first
    for directory in directories:
        report = verify_data_directory(OsFilesystem(), str(directory), is_deep=True)
        findings = [*report.findings, *(finding for table in report.tables for finding in table.findings)]
        assert all(finding.kind in expected_notes for finding in findings), findings


def stop_and_compare(cluster, expected_notes=()):
    node_ids = (1, 2, 3)
    cluster.wait_in_sync()
    leader = cluster.leader
    for node_id in sorted(node_ids, key=lambda each: each != leader):
        cluster.stop(node_id)
    assert_identical_and_clean([cluster.data_dir(node_id) for node_id in node_ids], expected_notes)
