"""A slow, simple reference reader that loads all commits and batches of a table.

It shares only the decoding of records with the readers that it checks.
"""

import json
import struct
from datetime import datetime
from itertools import accumulate
from pathlib import Path

from exactlog.core.record.record_format import decode_records

HEADER = struct.Struct(">qiibIhiqqqhii")


class NaiveTable:
    """One partition directory, with every commit that remains in it.

    Attributes:
        commits: the parsed commit files, by version.
        batches: all batches whose segment still exists, in offset order.
    """

    def __init__(self, directory):
        self.directory = Path(directory)
        self.commits = {}
        for path in sorted((self.directory / "_delta_log").iterdir()):
            if path.name.endswith(".compacted.json") or (path.suffix == ".json" and path.stem.isdigit()):
                for line in path.read_bytes().splitlines():
                    document = json.loads(line) if line.startswith(b'{"version"') else None
                    if document:
                        self.commits[document["version"]] = document
        self.newest = max(self.commits)
        name, _, partition = self.directory.name.rpartition("-part=")
        self.topic, self.partition = name.removeprefix("topic="), int(partition)
        self.batches = [batch for version in sorted(self.commits) for batch in self._added(self.commits[version])]

    def _added(self, commit):
        """Yield the batches that a commit added, as dicts of their header fields."""
        for operation in commit["operations"]:
            path = self.directory / operation["segment"]
            if operation["type"] != "add" or not path.exists():
                continue
            content = path.read_bytes()[operation["position"] : operation["position"] + operation["size"]]
            while content:
                fields = HEADER.unpack_from(content)
                size = fields[1] + 12
                yield {
                    "base_offset": fields[0],
                    "attributes": fields[5],
                    "last_offset": fields[0] + fields[6],
                    "max_timestamp": fields[8],
                    "producer_id": fields[9],
                    "producer_epoch": fields[10],
                    "base_sequence": fields[11],
                    "bytes": content[:size],
                    "version": commit["version"],
                    "origin": str(operation["origin_id"]),
                }
                content = content[size:]

    def version_at(self, timestamp_ms):
        """Return the highest version committed at or before this time."""
        return max(version for version in self.commits if self.time_of(version) <= timestamp_ms)

    def rows_at(self, timestamp_ms, *, stops_at_open=False):
        """Return the rows that had been committed by this time, or those before the first open transaction."""
        start = self.commits[self.version_at(timestamp_ms)]["log_start_offset"]
        times = [commit.get("times", []) for commit in self.commits.values()]
        pairs = [pair for each in times for pair in zip(accumulate(each[::2]), accumulate(each[1::2]), strict=True)]
        end = max((offset for offset, time_ms in pairs if time_ms <= timestamp_ms), default=0)
        rows = []
        for batch in self.batches:
            if batch["base_offset"] >= end or batch["attributes"] & 0x20:
                continue
            if batch["attributes"] & 0x10:
                marker = self._marker_of(batch)
                is_open = marker is None or marker.timestamp_ms > timestamp_ms
                if is_open and stops_at_open:
                    break
                if is_open or self._is_aborted(batch):
                    continue
            rows += [self._row(batch, record) for record in decode_records(batch["bytes"]) if record.offset >= start]
        return [row | {"row_seq": number} for number, row in enumerate(rows)]

    def time_of(self, version):
        """Return the commit time of a version, in milliseconds since 1970."""
        return round(datetime.fromisoformat(self.commits[version]["timestamp"]).timestamp() * 1_000)

    def rows(self, *, version=None, starting=0, committed=True, control=False, end=None):
        """Return the rows as of `version` that were added in `starting` or later. Timestamps are in milliseconds."""
        version = self.newest if version is None else version
        commit = self.commits[version]
        if end is None:
            end = commit["last_stable_offset"] if committed else commit["end_offset"]
        rows = []
        for batch in self.batches:
            if batch["version"] > version or batch["version"] < starting:
                continue
            is_control, is_transactional = bool(batch["attributes"] & 0x20), bool(batch["attributes"] & 0x10)
            if is_control and not control:
                continue
            if committed and is_transactional and not is_control and self._is_aborted(batch):
                continue
            for record in decode_records(batch["bytes"]):
                if commit["log_start_offset"] <= record.offset < end:
                    rows.append(self._row(batch, record) | {"row_seq": len(rows)})
        return rows

    def committed_batches(self):
        """Yield the batches of committed transactions, each with its producer and the time of its marker."""
        for batch in self.batches:
            is_kept = batch["last_offset"] >= self.commits[self.newest]["log_start_offset"]
            marker = self._marker_of(batch) if is_kept and batch["attributes"] & 0x30 == 0x10 else None
            if marker is not None and not self._is_aborted(batch):
                yield batch, (batch["producer_id"], marker.timestamp_ms)

    def _is_aborted(self, batch):
        """Return whether the producer's next marker is an abort, or is missing."""
        marker = self._marker_of(batch)
        return marker is None or marker.key[3] == 0

    def _marker_of(self, batch):
        for other in self.batches:
            is_marker = other["attributes"] & 0x20 and other["producer_id"] == batch["producer_id"]
            if is_marker and other["base_offset"] > batch["base_offset"]:
                (marker,) = decode_records(other["bytes"])
                return marker
        return None

    def _row(self, batch, record):
        has_producer = batch["producer_id"] >= 0
        sequence = batch["base_sequence"]
        return {
            "key": record.key,
            "value": record.value,
            "headers": [tuple(header) for header in record.headers],
            "topic": self.topic,
            "partition": self.partition,
            "offset": record.offset,
            "timestamp": None if record.timestamp_ms == -1 else record.timestamp_ms,
            "timestamp_type": "LogAppendTime" if batch["attributes"] & 0x08 else "CreateTime",
            "producer_id": batch["producer_id"] if has_producer else None,
            "producer_epoch": batch["producer_epoch"] if has_producer else None,
            "sequence": (sequence + record.offset - batch["base_offset"]) % 2**31
            if has_producer and sequence >= 0
            else None,
            "transactional": bool(batch["attributes"] & 0x10),
            "control": bool(batch["attributes"] & 0x20),
            "delta_version": batch["version"],
            "origin_id": batch["origin"],
        }


def naive_rows(data_dir, topics=None, **more):
    """Return the rows of all partitions of a data directory, ordered by topic and partition. See `NaiveTable.rows`."""
    return [row for table in _tables(data_dir, topics) for row in table.rows(**more)]


def whole_rows(data_dir, topics=None, **more):
    """Return `naive_rows`, extended until no committed transaction is cut, as a batch read of the directory is."""
    ends = {table: table.commits[table.newest]["last_stable_offset"] for table in _tables(data_dir, topics)}
    batches = [(table, batch, transaction) for table in ends for batch, transaction in table.committed_batches()]
    for _ in batches:
        shown = {transaction for table, batch, transaction in batches if batch["base_offset"] < ends[table]}
        for table, batch, transaction in batches:
            if transaction in shown:
                ends[table] = max(ends[table], batch["last_offset"] + 1)
    return [row for table, end in ends.items() for row in table.rows(end=end, **more)]


def _tables(data_dir, topics):
    tables = sorted(
        (NaiveTable(path) for path in Path(data_dir).glob("topic=*-part=*")),
        key=lambda table: (table.topic, table.partition),
    )
    return [table for table in tables if (table.topic in topics if topics else not table.topic.startswith("__"))]
