"""The import path that earlier releases gave an export's report and errors."""

from exactlog.pipeline.export.run.report import ExportedPartition, ExportReport
from exactlog.pipeline.export.table.target import ExportConflictError, SchemaDiffersError, TargetError

__all__ = ["ExportConflictError", "ExportReport", "ExportedPartition", "SchemaDiffersError", "TargetError"]
