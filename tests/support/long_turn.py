"""Makes HTTP appends simultaneous, however slow the machine is."""

import asyncio
from contextlib import contextmanager
from unittest.mock import patch

from exactlog.http import shared_batches
from exactlog.http.shared_batches import SharedBatches
from tests.support.waiting import wait_until


@contextmanager
def long_turn(count):
    """Keep batches open until `count` appends have arrived and the block has ended. Yield the list of their keys."""
    arrived, has_ended, append = [], False, SharedBatches.append

    async def wait_for_the_end(_):
        while not has_ended:  # noqa: ASYNC110
            await asyncio.sleep(0.001)

    def counted(self, key, *rest):
        arrived.append(key)
        return append(self, key, *rest)

    with patch.object(shared_batches, "sleep", wait_for_the_end), patch.object(SharedBatches, "append", counted):
        try:
            yield arrived
            wait_until(lambda: len(arrived) >= count)
        finally:
            has_ended = True
