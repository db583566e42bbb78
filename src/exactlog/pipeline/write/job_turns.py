"""Lets overlapping batch runs of one job take turns.

All runs of a txnAppId share a transactional id, and beginning a transaction fences the run that holds it. Fencing is
what keeps the job's progress exact, so this wait is not a lock. It only avoids wasted work.

A broker cannot say whether the holder is alive. A killed one would block the job until its transaction times out, so a
holder that sends nothing for `STALLED_S` is fenced.
"""

import random
import time
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from exactlog.client.ports import Client
from exactlog.client.transactions import EMPTY, ONGOING, TransactionDescription
from exactlog.core.model.errors import KafkaError, NotFoundError
from exactlog.core.model.topic_name import is_internal
from exactlog.pipeline.write.client_thread import ClientThread
from exactlog.pipeline.write.sink_transaction import SinkTransaction, begin, patient_client
from exactlog.pipeline.write.write_options import WriteOptions

STALLED_S: Final = 30.0
_POLL_S: Final = 0.4
_SETTLE_S: Final = 0.2
_QUIET_S: Final = 5.0
"""A shorter wait is not logged."""


class _Holder(NamedTuple):
    """The run that holds the transactional id. Its state is `EMPTY` until it has sent its first rows."""

    transaction: TransactionDescription
    last_sequences: list[int | None]


def pause(scale: float = 1) -> None:
    """Sleep for a random time, so that waiting runs do not begin together."""
    time.sleep(random.uniform(0.5, 1.5) * _POLL_S * scale)  # noqa: S311  not for security


def wait_for_turn(
    thread: ClientThread, options: WriteOptions, warn: Callable[[str], None], prepare: Callable[[], None] | None = None
) -> None:
    """Return when no other run holds the job's transactional id, or when its holder has stalled.

    Args:
        prepare: work to do instead of idling. It starts only while the holder has sent no rows. This run may read the
            topic that the holder writes, and a read stops at the first record of an open transaction.
    """
    seen = None
    began_at = moved_at = time.monotonic()
    is_logged = False
    while (holder := thread.run(partial(_holder, options=options))) is not None:
        now = time.monotonic()
        if holder != seen:
            seen, moved_at = holder, now
        elif now - moved_at >= min(STALLED_S, holder.transaction.timeout_ms / 1000):
            return
        if not is_logged and now - began_at >= _QUIET_S:
            is_logged = True
            warn(
                f"batch {options.txn_version} waits for another run of txnAppId {options.txn_app_id}, and takes over "
                f"if that run writes nothing for {STALLED_S:g} s"
            )
        if prepare is not None and holder.transaction.state == EMPTY:
            prepare()
            prepare, moved_at = None, time.monotonic()
        pause()


def begin_in_turn(options: WriteOptions, warn: Callable[[str], None]) -> SinkTransaction:
    """Begin the transaction of a `df.write`, whose tasks have already stored the rows."""
    group_id = options.group_id
    assert group_id is not None, "only the runs of a txnAppId take turns"
    with patient_client(options) as thread:
        while True:
            wait_for_turn(thread, options, warn)
            transaction = begin(options, group_id, thread)
            time.sleep(_SETTLE_S)  # Another run may have seen the id free at the same moment.
            current = thread.run(lambda client: client.describe_transaction(group_id))
            if current.producer_epoch == transaction.shared.producer_epoch:
                return transaction


async def _holder(client: Client, *, options: WriteOptions) -> _Holder | None:
    try:
        described = await client.describe_transaction(str(options.group_id))
    except NotFoundError:
        return None
    if described.state not in {EMPTY, ONGOING}:
        return None
    written = [each for each in described.partitions if not is_internal(each.topic)]
    try:
        producers = await client.describe_producers(written)
    except (
        NotFoundError,
        KafkaError,
    ):  # The holder's topic is deleted, or is not this user's, so it shows no progress.
        producers = {}
    states = (each for name in sorted(producers) for each in producers[name])
    return _Holder(described, [each.last_sequence for each in states if each.producer_id == described.producer_id])
