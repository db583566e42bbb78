"""The size of a Delta log after a month with a record every five seconds. It does not depend on the machine.

The month is generated from the commits of a short, real export. The export's own pacing times them, and its own cleanup
deletes checkpoints. Only the checkpoints and data files of the two versions that are read have contents. The other
checkpoints are sparse files of the same size, which lists a whole week of removed files.
"""

import json
import os
import sys
import time
from bisect import bisect
from functools import partial
from hashlib import blake2b
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from bench.harness.rows import VALUE, MeasurementError, Row, Run, Session

_RECORD_S: Final = 5
_DAY_S: Final = 86_400
_CYCLE: Final = 10
"""Every tenth version merges the files of the ten before it, and has a checkpoint."""


class _Month:
    """A generated table. `times` and `rows` describe each of its versions."""

    def __init__(self, folder: Path, *, seconds: int, is_paced: bool) -> None:
        from exactlog.pipeline.export.run.pacing import CommitBudget  # noqa: PLC0415  the catalog loads without it

        self.root = folder / "table"
        self.log = self.root / "_delta_log"
        self._sample = folder / "sample"
        self._created, self._append, self._merge = _real_commits(self._sample)
        (self._add,) = (each["add"] for each in self._append if "add" in each)
        self._remove = next(each["remove"] for each in self._merge if "remove" in each)
        self._written: dict[int, dict[str, Any]] = {}
        start = int(time.time()) - seconds
        self.times = [start]
        self.rows = [0]
        budget = CommitBudget()
        for count, now in enumerate(range(start + _RECORD_S, start + seconds, _RECORD_S), start=1):
            if now >= budget.available_at or not is_paced:
                budget.spend(now)
                versions = 2 if (len(self.times) + 1) % _CYCLE == 0 else 1
                self.times += [now] * versions
                self.rows += [count] * versions
        self.newest = len(self.times) - 1

    def write_log(self) -> None:
        self.log.mkdir(parents=True)
        last = self.newest - self.newest % _CYCLE
        size = self._write_checkpoint(last)
        (self.log / "_last_checkpoint").write_text(json.dumps({"version": last, "size": 1}))
        append, merge = (
            _lines([each for each in commit if not each.keys() & {"add", "remove"}])
            for commit in (self._append, self._merge)
        )
        for version, written_at in enumerate(self.times):
            if version % _CYCLE:
                text = append + _lines([self._added(version)])
            elif version:
                text = merge + _lines([self._added(version), *self._removed(version - _CYCLE, version)])
                with self._checkpoint(version).open("ab") as file:
                    file.truncate(size)
                os.utime(self._checkpoint(version), (written_at, written_at))
            else:
                text = _lines(self._created)
            (self.log / f"{version:020d}.json").write_text(text)

    def fill_checkpoint_before(self, version: int) -> None:
        """Give contents to the checkpoint from which a reader of this version starts."""
        self._write_checkpoint(next(each for each in range(version, 0, -1) if self._checkpoint(each).exists()))

    def write_data(self, version: int) -> None:
        """Write the data files of a version. Call this before `write_log`, which needs their sizes."""
        import pyarrow.parquet as pq  # noqa: PLC0415  the catalog loads without it

        merged = version - version % _CYCLE
        row = pq.ParquetFile(self._sample / self._add["path"]).read()
        for number in range(merged, version + 1):
            count = self.rows[number] - (0 if number == merged else self.rows[number - 1])
            path = self.root / self._path(number)
            path.parent.mkdir(parents=True, exist_ok=True)
            pq.write_table(row.take([0] * count), path)
            self._written[number] = {"size": path.stat().st_size, "stats": json.dumps({"numRecords": count})}

    def megabytes(self) -> float:
        with os.scandir(self.log) as files:
            return sum(file.stat().st_size for file in files) / 1e6

    def _write_checkpoint(self, version: int) -> int:
        """Let delta-rs write it, in a table whose only commit has the same state. Return its size."""
        from deltalake import DeltaTable  # noqa: PLC0415  the catalog loads without it

        first = bisect(self.times, self.times[version] - 7 * _DAY_S)
        with TemporaryDirectory(dir=self.root.parent) as folder:
            log = Path(folder, self.log.name)
            log.mkdir()
            state = [*self._created, self._added(version), *self._removed(first, version)]
            (log / f"{0:020d}.json").write_text(_lines(state))
            DeltaTable(folder).create_checkpoint()
            return (log / self._checkpoint(0).name).replace(self._checkpoint(version)).stat().st_size

    def _checkpoint(self, version: int) -> Path:
        return self.log / f"{version:020d}.checkpoint.parquet"

    def _path(self, version: int) -> str:
        name = blake2b(b"%d" % version, digest_size=16).hexdigest()
        return f"{self._add['path'].rpartition('-')[0]}-{name}.parquet"

    def _added(self, version: int) -> dict[str, Any]:
        return {"add": self._add | {"path": self._path(version)} | self._written.get(version, {})}

    def _removed(self, start: int, end: int) -> list[dict[str, Any]]:
        """Return the actions that remove the files of a range of versions."""
        return [
            {"remove": self._remove | {"path": self._path(each), "deletionTimestamp": self.times[each] * 1000}}
            for each in range(max(1, start), end)
        ]


def _lines(actions: list[dict[str, Any]]) -> str:
    return "".join(json.dumps(action, separators=(",", ":")) + "\n" for action in actions)


def _real_commits(table: Path) -> list[list[dict[str, Any]]]:
    """Return the actions that create a table, append a record, and merge ten files."""
    from exactlog.pipeline import export_delta  # noqa: PLC0415  the catalog loads without these
    from exactlog.testing import Broker  # noqa: PLC0415
    from tests.support.spark_in_process import SparkInProcess  # noqa: PLC0415

    spark: Any = SparkInProcess()
    with Broker() as broker:
        for _ in range(_CYCLE):
            broker.produce("orders", {"quantity": 1})
            export_delta(spark, bootstrap=broker.bootstrap_servers, target=table, flatten=True)
    created, *_, append, merge = sorted(table.glob("_delta_log/*.json"))
    return [list(map(json.loads, path.read_text().splitlines())) for path in (created, append, merge)]


def _log_size(session: Session, *, is_paced: bool) -> Run:
    from deltalake import DeltaTable  # noqa: PLC0415  the catalog loads without these

    from exactlog.pipeline.export.delta.checkpoints import delete_superseded  # noqa: PLC0415
    from exactlog.pipeline.locations import Location  # noqa: PLC0415
    from tests.peers.delta_sql import running_delta_sql  # noqa: PLC0415

    seconds = session.size(30 * _DAY_S, quick=3 * 3600)
    with TemporaryDirectory() as folder:
        month = _Month(Path(folder), seconds=seconds, is_paced=is_paced)
        read = (month.newest, bisect(month.times, month.times[-1] - seconds // 5))  # Six days of the thirty.
        for version in read:
            month.write_data(version)
        month.write_log()
        figures = {"all": month.megabytes()}
        # The log is largest just before the hourly cleanup.
        delete_superseded(Location(str(month.root)), now_s=month.times[-1] - 3600)
        figures[VALUE] = month.megabytes()
        month.fill_checkpoint_before(read[1])
        tables = (DeltaTable(month.root, version=version) for version in read)
        counts = [[table.to_pyarrow_dataset().to_table(columns=["quantity"]).num_rows for table in tables]]
        if session.options.has_peers and not session.options.is_quick:
            # On a local disk, Spark lists the whole log for every 1,000 versions that it searches for a checkpoint.
            with running_delta_sql(Path(folder), java_options=("-XX:+UseSerialGC", "-Xms4g", "-Xmx4g")) as sql:
                query = f"SELECT sum(quantity) FROM delta.`{month.root}`"
                counts.append([])
                for version, text in zip(read, (query, f"{query} VERSION AS OF {read[1]}"), strict=True):
                    began = time.monotonic()
                    counts[-1].append(sql(text)[0][0])
                    print(f"Spark read version {version:,} in {time.monotonic() - began:.0f} s", file=sys.stderr)
    if any(found != [month.rows[version] for version in read] for found in counts):
        raise MeasurementError(f"the readers found {counts} rows in the versions {read}")
    return lambda _: figures


ROWS: Final = tuple(
    Row(
        f"delta-log-{name}",
        f"Delta log after a generated month with a record every 5 s{setting}",
        "MB",
        side,
        side,
        "With all checkpoints",
        figures=(VALUE, "all"),
        is_default=False,
        rounds_max=1,
        timeout_s=1800,
    )
    for name, setting, side in (
        ("default", "", partial(_log_size, is_paced=True)),
        ("interval", ", with `--interval 5`", partial(_log_size, is_paced=False)),
    )
)
