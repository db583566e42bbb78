"""Counts a broker's requests to a backup with many cuts, for a test and a benchmark."""

from pathlib import Path

from msgspec.structs import replace

from exactlog.core.backup.backup_format import decode_manifest, encode_manifest, print_cut_name, print_data_name
from exactlog.testing import Broker
from tests.support.memory_bucket import URL, MemoryBucket
from tests.support.waiting import wait_until

INTERVAL_MS = 10_000
PRUNING_INTERVAL_MS = 600_000


def add_cuts(bucket: MemoryBucket, count: int) -> None:
    """Repeat the newest cut until there are `count`, which end now. Each gets a data object, as under a load."""
    name = max(name for name in bucket.objects if name.startswith("cuts/"))
    newest = decode_manifest(bucket.objects[name], number=int(name.removeprefix("cuts/")))
    for number in range(1, count + 1):
        manifest = replace(newest, number=number, time_ms=newest.time_ms - (count - number) * INTERVAL_MS)
        bucket.objects[f"cuts/{print_cut_name(number)}"] = encode_manifest(manifest)
        bucket.objects[f"data/{print_data_name(number, newest.writer, 0)}"] = b"superseded"


def count_requests(bucket: MemoryBucket, data_dir: Path, cuts: int) -> tuple[int, int]:
    """Return the number of requests from a startup to its first cut, and that of a later pruning pass."""
    config: dict[str, int | str] = {
        "backup.url": URL,
        "backup.interval.ms": PRUNING_INTERVAL_MS,
        "backup.retention.ms": cuts * INTERVAL_MS,
    }
    with Broker(data_dir, config=config) as broker:
        broker.create_topic("orders", partitions=4)
    add_cuts(bucket, cuts)
    bucket.requests.clear()
    with Broker(data_dir, config=config) as broker:
        wait_until(lambda: broker.metrics()["exactlog_backup_cuts_total"])
        startup = len(bucket.requests)
        broker.clock.advance_ms(PRUNING_INTERVAL_MS)
        wait_until(lambda: broker.metrics()["exactlog_backup_age_seconds"] < PRUNING_INTERVAL_MS / 2_000)
        pruning = len(bucket.requests) - startup
    assert not any(f"/{print_cut_name(50)}" in name for name in bucket.objects), "the expired cuts are deleted"
    return startup, pruning
