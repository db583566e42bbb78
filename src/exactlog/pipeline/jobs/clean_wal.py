"""A Spark job that deletes the entries of write-ahead log regions that no table needs any more.

A task calls `Region.clean`, which makes a snapshot durable before it deletes anything. It first inspects each region
read-only. Only if something can be deleted does it open the region for writing, which fences the current owner. That
owner must then reopen the region.
"""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import batched
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from exactlog.client.ports import ClientSettings
from exactlog.core.model.errors import ExactlogError, NotFoundError
from exactlog.core.model.flags import check_flags
from exactlog.pipeline.connection import Connection, connection_to
from exactlog.pipeline.errors import CHECKS
from exactlog.pipeline.jobs.runner import Progress, run_in_waves, wait_for
from exactlog.wal import Wal
from exactlog.wal.wal import NAMESPACE_DEFAULT

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

REGIONS_PER_TASK: Final = 16
"""A region needs only a few requests, so one task and one connection handle several."""
_CLIENT: Final = ClientSettings()


class CleanedRegion(Struct, frozen=True, kw_only=True):
    """The outcome for one region. In a dry run, the numbers say what would happen.

    Attributes:
        log_start: the first remaining offset, or None if the region could not be read.
        deleted_offsets: the number of deleted offsets.
        kept_by: what prevents further deletion: a table, or nothing.
        pinned_by_table: the table with the oldest entry that must be kept.
        error_code, error: why the region was left unchanged, or None.
    """

    region: int
    log_start: int | None = None
    deleted_offsets: int = 0
    kept_by: str | None = None
    pinned_by_table: int | None = None
    error_code: str | None = None
    error: str | None = None


class CleanReport(Struct, frozen=True, kw_only=True):
    """The outcome of a run. In a dry run, the numbers say what would happen.

    Attributes:
        regions: the number of regions inspected.
        cleaned: the number of regions from which something was deleted.
        failed: the number of regions left unchanged because of an error.
        regions_left: the number of regions not inspected because of a stop request.
        is_stopped: whether a stop request ended the run early.
    """

    regions: int
    cleaned: int
    deleted_offsets: int
    failed: int
    regions_left: int
    is_stopped: bool
    is_dry_run: bool
    outcomes: tuple[CleanedRegion, ...]


def clean_regions(
    spark: "SparkSession",
    *,
    bootstrap: str | Connection,
    namespace: str = NAMESPACE_DEFAULT,
    regions: Sequence[int] = (),
    dry_run: bool = False,
    progress: Progress = lambda _: None,
    is_stopping: Callable[[], bool] = lambda: False,
) -> CleanReport:
    """Clean the regions of a namespace.

    Args:
        spark: a session, such as that of `exactlog.pipeline.session()`.
        bootstrap: the `host:port` of the Kafka-compatible broker that has the regions' topics.
        namespace: the prefix of the topic names.
        regions: the regions to clean. The default is all.
        dry_run: report what would be deleted, without fencing any owner.
        progress: called with one line after each wave of tasks.
        is_stopping: polled between waves.

    Raises:
        NotFoundError: a region does not exist, or the namespace has none.
        UnavailableError: the broker does not respond. Earlier deletions remain.
        ExactlogError: any other failure, as `explain` reports it. An error in one region appears in its outcome
            instead.
    """
    CHECKS.collection("regions", regions)
    check_flags(dry_run=dry_run)
    ids = wait_for(_regions(bootstrap, namespace, regions))
    pieces = list(batched(ids, REGIONS_PER_TASK, strict=False))
    work = partial(_clean_some, bootstrap=bootstrap, namespace=namespace, is_dry_run=dry_run)
    outcomes: list[CleanedRegion] = []
    for wave_results in run_in_waves(spark, pieces, work, list[CleanedRegion], is_stopping=is_stopping):
        for result in wave_results:
            outcomes += result
        deleted = sum(outcome.deleted_offsets for outcome in outcomes)
        progress(f"region {len(outcomes)} of {len(ids)}: {deleted} offsets {'to delete' if dry_run else 'deleted'}")
    return CleanReport(
        regions=len(outcomes),
        cleaned=sum(outcome.deleted_offsets > 0 for outcome in outcomes),
        deleted_offsets=sum(outcome.deleted_offsets for outcome in outcomes),
        failed=sum(outcome.error is not None for outcome in outcomes),
        regions_left=len(ids) - len(outcomes),
        is_stopped=len(outcomes) < len(ids),
        is_dry_run=dry_run,
        outcomes=tuple(outcomes),
    )


async def _regions(bootstrap: str | Connection, namespace: str, wanted: Sequence[int]) -> list[int]:
    async with _open(bootstrap, namespace) as log:
        existing = await log.regions()
    missing = sorted(set(wanted) - set(existing))
    if missing or not existing:
        which = f"region {', '.join(map(str, missing))}" if missing else "any region"
        raise NotFoundError(
            f"namespace {namespace} does not have {which}",
            hint="Run `exactlog wal regions` to list the regions of a namespace.",
        )
    return sorted(set(wanted) or existing)


def _open(bootstrap: str | Connection, namespace: str) -> Wal[bytes]:
    connection = connection_to(bootstrap)
    return Wal.open(connection.url, namespace=namespace, settings=connection.settings(_CLIENT), clean_interval_s=None)


# --- These functions run in tasks -------------------------------------------------------------------------------------


def _clean_some(
    regions: Sequence[int], *, bootstrap: str | Connection, namespace: str, is_dry_run: bool
) -> list[CleanedRegion]:
    async def clean_all() -> list[CleanedRegion]:
        async with _open(bootstrap, namespace) as log:
            return [await _outcome(log, region, is_dry_run=is_dry_run) for region in regions]

    return wait_for(clean_all())


async def _outcome(log: Wal[bytes], region: int, *, is_dry_run: bool) -> CleanedRegion:
    """Clean one region. Raise a retryable error, because the whole run can be repeated, and report any other."""
    try:
        return await _clean(log, region, is_dry_run=is_dry_run)
    except ExactlogError as error:
        if error.retryable:
            raise
        return CleanedRegion(region=region, error_code=error.code, error=str(error))


async def _clean(log: Wal[bytes], region: int, *, is_dry_run: bool) -> CleanedRegion:
    seen = await log.open_region(region, read_only=True)
    plan = await seen.plan_clean()
    await seen.close()
    if not is_dry_run and plan.delete_before is not None:
        taken = await log.open_region(region)
        try:
            plan = await taken.plan_clean()
            await taken.clean()
        finally:
            await log.close_region(region)
    return CleanedRegion(
        region=region,
        log_start=plan.keep_from,
        deleted_offsets=plan.deleted_count,
        kept_by=plan.kept_by.value,
        pinned_by_table=None if plan.pin is None else plan.pin.table,
    )
