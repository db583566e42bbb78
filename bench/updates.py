"""Measures fifty concurrent updates of one entity against fifty in turn."""

import asyncio
import time
from functools import partial
from typing import Final
from uuid import uuid4

from bench.rows import VALUE, Figures, MeasurementError, Row, Run, Session
from bench.systems import shared_broker
from exactlog.journal import Journals

UPDATES: Final = 50


async def _measure(url: str, seconds: float, *, is_concurrent: bool) -> Figures:
    async with Journals.open(url) as journals:
        await journals["updates", uuid4()].append([1])
        began = time.monotonic()
        count = 0
        while not count or time.monotonic() - began < seconds:
            journal = journals["updates", uuid4()]
            updates = [journal.update(int, lambda state, _: state + 1, lambda _: [1]) for _ in range(UPDATES)]
            if is_concurrent:
                entities = await asyncio.gather(*updates)
            else:
                entities = [await update for update in updates]
            if max(entity.state for entity in entities) != UPDATES:
                raise MeasurementError("the entity does not have each update once")
            count += UPDATES
        return {VALUE: count / (time.monotonic() - began)}


def _updates(session: Session, *, is_concurrent: bool) -> Run:
    url = f"kafka://{shared_broker(session).address}"
    return lambda seconds: asyncio.run(_measure(url, seconds, is_concurrent=is_concurrent))


ROWS: Final = (
    Row(
        "updates",
        "Fifty concurrent updates of one entity, served",
        "updates/s",
        partial(_updates, is_concurrent=True),
        partial(_updates, is_concurrent=False),
        "Fifty in turn",
    ),
)
