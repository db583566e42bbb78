"""Finds the fold that has computed the state of a manual snapshot, so that no other fold starts from it."""

import logging
from contextlib import suppress

from exactlog.core.journal.errors import JournalDeleted
from exactlog.core.journal.keys import SEQ_NR_MAX, JournalKey
from exactlog.core.journal.rows import SnapshotRow
from exactlog.core.journal.snapshot_metadata_format import decode_snapshot_metadata
from exactlog.core.model.errors import DecodeError, ExactlogError
from exactlog.journal.encoding.value_difference import first_difference
from exactlog.journal.entities.fold_traits import traits_of
from exactlog.journal.entities.loading import replay
from exactlog.journal.parts import Fold, Parts

_log = logging.getLogger(__name__)


async def source_of(
    parts: Parts, key: JournalKey, state: object, seq_nr: int | None
) -> tuple[Fold | None, frozenset[str]]:
    """Return the recent fold that gives this state, and its traits. There is none if the caller has built the state."""
    tried = set()
    for fold in parts.recent_folds(key):
        traits = traits_of(fold)
        identity = (fold.names(), fold.revision, fold.allow_deleted, traits)
        if identity not in tried and await _gives(parts, key, fold, state, seq_nr):
            return fold, traits & traits_of(fold)
        tried.add(identity)
    return None, frozenset()


async def _gives(parts: Parts, key: JournalKey, fold: Fold, state: object, seq_nr: int | None) -> bool:
    view = await parts.views.load(key)
    if view.state is None:
        return False
    has_matched = False
    try:
        async for number, folded in replay(key, parts, fold, view, to_seq_nr=seq_nr or SEQ_NR_MAX):
            if number and seq_nr in {None, number} and type(folded) is type(state):
                has_matched = has_matched or first_difference(state, folded, is_exact=False) is None
    except Exception as error:
        if isinstance(error, JournalDeleted) or (isinstance(error, ExactlogError) and error.retryable):
            raise
        # Its own load has failed too, so the state is another fold's.
        _log.debug("journal %s: %s cannot replay the events: %r", key, fold.names()[1], error)
    return has_matched


async def warn_if_displacing(parts: Parts, key: JournalKey, new: SnapshotRow, fold: Fold) -> None:
    """Log a warning if a snapshot replaces a manual one of another fold, because a store keeps one for each event."""
    old = await parts.store.latest_snapshot(key, record_id=new.record_id, to_seq_nr=new.seq_nr)
    if old is None or old.seq_nr != new.seq_nr:
        return
    with suppress(DecodeError):  # a newer release wrote it
        recorded = decode_snapshot_metadata(old.metadata)
        if recorded.automatic is None and recorded.fold is not None and recorded.fold != fold.names():
            _log.warning(
                "journal %s: this snapshot replaces that of %s at event %d; to keep both, take them at different "
                "events, and delete events only up to the earlier one",
                key,
                recorded.fold[1],
                new.seq_nr,
            )
