"""Removes or reports the type names in the snapshots that outlast an erasure.

A snapshot records the `type` of each event that its fold got as a dict. If that was the name of a class, the record
keeps a program with the class from using a wrong state. But the `type` of a real dict can be personal data. The two are
stored alike, so only a program that lists `dict` and no event class is known to have real dicts.
"""

import logging
from uuid import UUID

from msgspec.structs import replace

from exactlog.core.journal.keys import SEQ_NR_MAX, JournalKey
from exactlog.core.journal.snapshot_metadata_format import decode_snapshot_metadata, encode_snapshot_metadata
from exactlog.journal.encoding.typed_events import TypedEvents
from exactlog.journal.entities.snapshot_checks import remove_if_overtaken
from exactlog.journal.parts import Parts

_log = logging.getLogger(__name__)


async def settle_type_names(parts: Parts, key: JournalKey, record_id: UUID | None, *, erased_to: int) -> None:
    """Remove the names from an incarnation's snapshots at and after the last erased event, or warn that they stay."""
    store, codec = parts.store, parts.codec
    to_seq_nr: int = SEQ_NR_MAX
    while to_seq_nr >= erased_to:
        row = await store.latest_snapshot(key, record_id=record_id, to_seq_nr=to_seq_nr)
        if row is None or row.seq_nr < erased_to:
            return
        to_seq_nr = row.seq_nr - 1
        recorded = decode_snapshot_metadata(row.metadata)
        if not recorded.unlisted:
            continue
        if isinstance(codec, TypedEvents) and codec.has_only_dict_events(state_class=codec.class_of(row.payload)):
            row = replace(row, metadata=encode_snapshot_metadata(replace(recorded, unlisted=())))
            await store.save_snapshot(key, row)
            await remove_if_overtaken(parts, key, row, deleted_to=erased_to)
        elif key.topic not in parts.erasures.warned_topics:
            parts.erasures.warned_topics.add(key.topic)
            _log.warning(
                "journal %s: its snapshot keeps the `type` of erased events that were read as dicts, because that may "
                "name a class; if it is personal data, open the journals with events=[dict] and no event class, and "
                "call erase(to=%d) again. Other journals of this topic get no further warning",
                key,
                erased_to,
            )
