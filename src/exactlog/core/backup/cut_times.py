"""Dates a cut. `time_ms` must rise with the cut's number, so a clock that is behind is stored separately."""

from msgspec.structs import replace

from exactlog.core.backup.backup_format import Manifest
from exactlog.core.deltalog.wrong_times import Doubt, is_ahead, merge_ranges, resolve_doubt


def date_after(manifest: Manifest, previous: Manifest | None, doubt: Doubt | None = None) -> Manifest:
    """Return a manifest that has the clock's time, with the times that it needs to follow the previous one."""
    doubted, unresolved = resolve_doubt(None if previous is None else previous.doubted_times, doubt)
    manifest = replace(manifest, doubted_times=doubted)
    if previous is None:
        return manifest
    clock_ms = manifest.time_ms
    manifest = replace(
        manifest,
        time_ms=max(clock_ms, previous.time_ms + 1),
        wrong_times=merge_ranges([*previous.wrong_times, *manifest.wrong_times, *unresolved]),
    )
    if not is_ahead(previous.time_ms, now_ms=clock_ms):
        return manifest
    if previous.behind_since and not is_ahead(previous.clock_ms, now_ms=clock_ms):
        return replace(manifest, clock_ms=max(clock_ms, previous.clock_ms + 1), behind_since=previous.behind_since)
    return replace(manifest, clock_ms=clock_ms, behind_since=manifest.number)


def is_repetition(manifest: Manifest, previous: Manifest) -> bool:
    """Return whether a cut adds nothing to the previous one."""
    return previous == replace(
        manifest,
        writer=previous.writer,
        number=previous.number,
        time_ms=previous.time_ms,
        clock_ms=previous.clock_ms,
        test_clock=previous.test_clock,
    )
