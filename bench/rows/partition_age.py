"""A partition with a month of versions at one a second, compared with one that has eight hours of them.

Both histories are generated, and then merged as a broker would. The load is sped up, but keeps the proportions of a
record a second: each record has its own version, and every ten have a checkpoint, a pack and a backup cut.
"""

import asyncio
import statistics
from functools import partial
from pathlib import Path
from typing import Final

from bench.harness.rows import Figures, MeasurementError, Row, Run, Session, seconds_of
from bench.harness.systems import new_broker, new_folder, processor_ms
from exactlog.client import NewRecord, connect
from exactlog.core.deltalog.merge_planning import MERGED_BYTES_MAX
from exactlog.log import open_partition
from exactlog.storage.deltalog.merging import PackMerger
from exactlog.storage.deltalog.table_reader import open_table
from exactlog.storage.fs.filesystem import OsFilesystem
from tests.peers.probe import resident_mb
from tests.support.aged_tables import TOPIC, write_aged_directory

OLD_VERSIONS: Final = 3_000_000
YOUNG_VERSIONS: Final = 30_000
RECORDS_PER_CUT: Final = 10
SAMPLES: Final = 15


def _partition(session: Session, versions: int) -> Run:
    folder = new_folder()
    directory = write_aged_directory(folder / "data", versions)
    merger = PackMerger(OsFilesystem(), str(directory))
    list(merger.all_steps(first_unpacked=versions, bytes_max=lambda: MERGED_BYTES_MAX))
    _serve(session, folder, cuts=2)  # The first cut uploads everything.

    def measure(_seconds: float) -> Figures:
        served = _serve(session, folder, cuts=session.size(30, quick=3))
        openings = [seconds_of(partial(_open, directory)) for _ in range(SAMPLES)]
        reads = [seconds_of(partial(_read, directory, each)) for each in range(7, versions, versions // SAMPLES)]
        return {
            **served,
            "opening": statistics.median(openings) * 1000,
            "read": statistics.median(reads) * 1000,
            "files": sum(path.is_file() for path in directory.rglob("*")),
        }

    return measure


def _serve(session: Session, folder: Path, *, cuts: int) -> Figures:
    backup = folder / "backup"
    settings = (f"backup.url={backup}", "backup.interval.ms=3600000", "delta.checkpoint.min.interval.ms=0")
    options = [f"--set={each}" for each in settings]
    with new_broker(session, *options, data=folder / "data") as broker:
        return asyncio.run(_write(broker.address, broker.ready["pid"], backup, cuts=cuts))


async def _write(address: str, pid: int, backup: Path, *, cuts: int) -> Figures:
    async with connect(f"kafka://{address}") as client:
        await client.alter_topic_configs(TOPIC, {"delta.publish.before.ack": "true"})
        await client.back_up()
        bytes_before = _size_bytes(backup)
        ms_before = processor_ms(pid)
        for _ in range(cuts):
            for _ in range(RECORDS_PER_CUT):
                await client.produce(TOPIC, [NewRecord(bytes(100))], partition=0)
            await client.back_up()
        return {
            "processor": (processor_ms(pid) - ms_before) / (cuts * RECORDS_PER_CUT),
            "memory": resident_mb(pid),
            "cut": (_size_bytes(backup) - bytes_before) / cuts / 1000,
        }


def _size_bytes(folder: Path) -> int:
    return sum(path.stat().st_size for path in folder.rglob("*") if path.is_file())


def _open(directory: Path) -> None:
    """Open the partition for writing, with the recovery that a broker runs."""
    with open_partition(directory) as partition:
        partition.append([b"opened"])


def _read(directory: Path, version: int) -> None:
    found = [record.value for record in open_table(directory).read(version - 1, as_of_version=version)]
    if found != [b"%d" % (version - 1)]:
        raise MeasurementError(f"version {version} ends with the wrong record")


def _old(session: Session) -> Run:
    return _partition(session, session.size(OLD_VERSIONS, quick=9_000))


def _young(session: Session) -> Run:
    return _partition(session, session.size(YOUNG_VERSIONS, quick=1_000))


ROWS: Final = tuple(
    Row(
        f"history-{figure}",
        f"{work} after {OLD_VERSIONS:,} versions",
        unit,
        _old,
        _young,
        f"{YOUNG_VERSIONS:,} versions",
        (figure, figure),
        is_default=False,
        timeout_s=1800,
    )
    for figure, work, unit in (
        ("processor", "Processor time of a record and its backup", "ms"),
        ("memory", "Memory of the broker", "MB"),
        ("opening", "Opening a partition for an append", "ms"),
        ("cut", "A backup cut of ten records", "KB"),
        ("files", "Files of a partition", "files"),
        ("read", "Reading one old version", "ms"),
    )
)
