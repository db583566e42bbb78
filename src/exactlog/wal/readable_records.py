"""Reads a topic past corrupt ranges that an operator has chosen to skip."""

from collections.abc import AsyncGenerator, Callable, Collection
from contextlib import aclosing

from exactlog.core.wal.errors import UnreadableRecordError
from exactlog.wal.ports import DamagedRecordsError, StoredRecord, WalBackend

OnDamage = Callable[[DamagedRecordsError], None]


async def readable_records(
    backend: WalBackend, topic: str, start: int, end: int, *, on_damage: OnDamage
) -> AsyncGenerator[StoredRecord, None]:
    """Yield the committed records from `start` up to the exclusive `end`, resuming after corruption.

    `on_damage` is called for each corrupt range, and raises to stop the read.
    """
    while start < end:
        try:
            async with aclosing(backend.read(topic, start, end)) as records:
                async for record in records:
                    start = record.offset + 1
                    yield record
        except DamagedRecordsError as damage:
            on_damage(damage)
            start = max(start + 1, damage.next_offset)
        else:
            return


def reject_unless_skipped(region: int, skipped: Collection[int]) -> OnDamage:
    """Return a handler that raises `UnreadableRecordError` unless the range starts at a skipped offset."""

    def on_damage(damage: DamagedRecordsError) -> None:
        if damage.offset not in skipped:
            raise UnreadableRecordError(
                f"region {region}: the records from offset {damage.offset} to {damage.next_offset - 1} cannot be read: "
                f"{damage}",
                region=region,
                offset=damage.offset,
                hint="restore the topic from a backup, or skip these records: open the region with "
                f"skip_offsets=[{damage.offset}]",
            ) from damage

    return on_damage
