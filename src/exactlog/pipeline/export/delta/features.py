"""What the features of a Delta table require of a writer. The export honors each, or stops before it commits.

delta-rs does a writer's duties only for rows that it writes itself, and the export's rows are written by tasks.
"""

import json
import re
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

import pyarrow as pa
from pyspark.sql.types import StructField, StructType

from exactlog.pipeline.export.delta.log import Change, DeltaLog
from exactlog.pipeline.export.table.files import StoredFile
from exactlog.pipeline.export.table.rewrite import Rewrite, Rewrites
from exactlog.pipeline.export.table.rules import broken_rule, has_required_part, require_not_null
from exactlog.pipeline.export.table.target import TargetError
from exactlog.pipeline.schema import arrow_schema
from exactlog.pipeline.typed.value_schema import quote

_KNOWN: Final = frozenset(
    {
        "appendOnly",
        "changeDataFeed",
        "checkConstraints",
        "columnMapping",
        "deletionVectors",
        "generatedColumns",
        "invariants",
        "timestampNtz",
        "v2Checkpoint",
        "variantType",
    }
)
"""The features that a table's protocol may list. Some of them stop the export once they are in use."""
_LEGACY: Final = {"appendOnly": 2, "invariants": 2, "checkConstraints": 3, "changeDataFeed": 4, "generatedColumns": 4}
"""The writer versions that imply each feature, in a protocol without a list."""
_COLUMN_FEATURES: Final = {"delta.generationExpression": "generatedColumns", "delta.identity.start": "identityColumns"}
_EXPIRING_IDENTIFIERS: Final = "delta.setTransactionRetentionDuration"
"""With this property, a checkpoint drops transaction identifiers, which hold the export's progress."""
_CONSTRAINT: Final = "delta.constraints."
_LIMITED_TEXT: Final = re.compile(r"(?:var)?char\((\d+)\)")


class DeltaFeatures:
    """The features of the loaded snapshot.

    Attributes:
        has_feed: whether a commit that changes rows must also write them to the change data feed.
        has_deletion_vectors: whether a file may hold rows that have been deleted.
    """

    def __init__(self, log: DeltaLog) -> None:
        protocol = log.table.protocol()
        self._location = log.location
        self._settings = log.table.metadata().configuration
        self._columns = log.columns()
        self._listed = {*(protocol.reader_features or ()), *(protocol.writer_features or ())}
        self.has_feed = self._is_set("delta.enableChangeDataFeed")
        self.has_deletion_vectors = "deletionVectors" in self._listed

    def require_supported(self, *, replaces_rows: bool = False) -> None:
        """Raise `TargetError` with the names of the features that stop the export."""
        found = self._listed - _KNOWN
        if self._settings.get("delta.columnMapping.mode", "none").lower() != "none":
            found.add("columnMapping")
        if _EXPIRING_IDENTIFIERS in self._settings:
            found.add(_EXPIRING_IDENTIFIERS)
        for field in self._columns:
            found.update(name for key, name in _COLUMN_FEATURES.items() if key in field.metadata)
        action = "write to" if found else "replace rows of"
        if replaces_rows and self.has_deletion_vectors:
            found.add("deletionVectors")
        if replaces_rows and self._is_set("delta.appendOnly"):
            found.add("appendOnly")
        if found:
            raise TargetError(
                f"the export cannot {action} {self._location}, because that table uses {', '.join(sorted(found))}",
                hint="Remove it with ALTER TABLE's DROP FEATURE or UNSET TBLPROPERTIES, or export into a new table.",
            )

    def require_valid_rows(self, change: Change, rewrites: Rewrites) -> None:
        """Read the new files in tasks, if the table has constraints. Raises `TableRuleError`."""
        if not change.added or not change.is_data_change:
            return
        files = [file.as_stored() for file in change.added]
        if required := [field for field in arrow_schema(self._columns) if has_required_part(field)]:
            rewrites.run(partial(_require_not_null, fields=required), files)
        if rules := dict(self._conditions()):
            read = Rewrite(rewrites.layout, rewrites.columns).peek
            if failed := rewrites.tasks.failed_condition(list(rules), read, files, rewrites.columns.written_type):
                raise broken_rule(rules[failed])

    def _conditions(self) -> Iterator[tuple[str, str]]:
        """Yield each condition that a row must meet, and its description."""
        for key, text in self._settings.items():
            if key.startswith(_CONSTRAINT):
                yield text, f"CHECK constraint {key.removeprefix(_CONSTRAINT)} ({text})"
        for path, field in _nested_fields(self._columns, ""):
            if invariant := field.metadata.get("delta.invariants"):
                text = json.loads(invariant)["expression"]["expression"]
                yield text, f"invariant {text}"
            if limited := _LIMITED_TEXT.fullmatch(field.metadata.get("__CHAR_VARCHAR_TYPE_STRING", "")):
                yield f"{path} IS NULL OR length({path}) <= {limited[1]}", f"type {limited[0]} of {path}"

    def _is_set(self, name: str) -> bool:
        return self._settings.get(name, "").lower() == "true"


def enable_local_times(log: DeltaLog) -> Change | None:
    """Prepare the commit that allows TIMESTAMP_NTZ columns, unless the table does.

    delta-rs omits this in a rewrite, after which no reader could open the table. Its `add_feature` drops the features
    that an older protocol implies, such as the change feed.
    """
    protocol = log.table.protocol()
    features = protocol.writer_features
    if features is None:
        features = [name for name, version in _LEGACY.items() if version <= protocol.min_writer_version]
    if "timestampNtz" in features:
        return None
    action = {
        "minReaderVersion": 3,
        "minWriterVersion": 7,
        "readerFeatures": [*(protocol.reader_features or ()), "timestampNtz"],
        "writerFeatures": [*features, "timestampNtz"],
    }
    return Change(new_protocol=action)


def _nested_fields(columns: StructType, prefix: str) -> Iterator[tuple[str, StructField]]:
    for field in columns:
        path = prefix + quote(field.name)
        yield path, field
        if isinstance(field.dataType, StructType):
            yield from _nested_fields(field.dataType, f"{path}.")


def _require_not_null(file: StoredFile, rewrite: Rewrite, *, fields: Sequence[pa.Field]) -> None:
    for rows in rewrite.peek(file):
        require_not_null(rows, fields)
