"""Serves the metrics of a running export to Prometheus."""

from contextlib import AbstractContextManager
from typing import TYPE_CHECKING

from exactlog.pipeline.export.run.report import Tally
from exactlog.pipeline.metrics_server import metrics_server

if TYPE_CHECKING:
    from prometheus_client import Metric


def serving_metrics(address: tuple[str, int] | None, tallies: dict[str, Tally]) -> AbstractContextManager[None]:
    """Serve `/metrics` from a thread, if there is an address. The caller may add targets to `tallies` at any time."""
    return metrics_server(address, _Collector(tallies).collect)


class _Collector:
    def __init__(self, tallies: dict[str, Tally]) -> None:
        self._tallies = tallies

    def collect(self) -> "list[Metric]":
        from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily  # noqa: PLC0415  optional dependency

        labels = ["target"]
        rows = CounterMetricFamily("exactlog_export_rows", "Rows written or merged.", labels=labels)
        corrupt = CounterMetricFamily("exactlog_export_corrupt_rows", "Values that did not fit.", labels=labels)
        lag = GaugeMetricFamily("exactlog_export_offset_lag", "Offsets that remain to be exported.", labels=labels)
        failing = GaugeMetricFamily("exactlog_export_failing", "1 from a failure until a success.", labels=labels)
        success = GaugeMetricFamily(
            "exactlog_export_last_success_timestamp_seconds", "The time of the last commit or pass.", labels=labels
        )
        notices = GaugeMetricFamily(
            "exactlog_export_mirror_notice",
            "1 for each notice of a mirror, or its number of rows.",
            labels=[*labels, "topic", "kind", "column", "may_differ"],
        )
        for target, tally in self._tallies.copy().items():
            rows.add_metric([target], tally.rows)
            corrupt.add_metric([target], tally.corrupt)
            lag.add_metric([target], tally.offset_lag)
            failing.add_metric([target], int(tally.error is not None))
            success.add_metric([target], tally.succeeded_at or 0)
            for notice in tally.notices:
                notices.add_metric([target, *notice.subject, str(notice.may_differ).lower()], notice.rows or 1)
        return [rows, corrupt, lag, failing, success, notices]
