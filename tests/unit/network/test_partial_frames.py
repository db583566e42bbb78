"""The incomplete frames of all connections share one memory limit, and no connection waits for it."""

from functools import partial

from exactlog.network.frames import PartialFrames
from tests.unit.network.harness import framed, serving

FRAME_BYTES = 100_000


def test_largest_frame_is_evicted_and_of_equal_ones_the_newest():
    evicted = []
    frames = PartialFrames(100)
    evict = {name: partial(evicted.append, name) for name in "abcd"}

    for name, size in (("a", 10), ("b", 40), ("c", 40), ("a", 20), ("d", 5)):
        frames.set_size(evict[name], size)

    assert (evicted, frames.byte_count) == (["c"], 65)


async def test_stalled_senders_are_evicted_while_other_frames_complete():
    content = bytes(FRAME_BYTES)
    async with serving(frame_bytes_max=FRAME_BYTES, partial_frame_bytes_max=3 * FRAME_BYTES) as served:
        light = await served.connect()
        stalled = [await served.connect() for _ in range(10)]
        for peer in stalled:
            peer.send_raw(framed(content)[:-1])
        await served.handler.until(lambda: len(served.handler.closed) >= 7)

        assert served.server.partial_frames.byte_count <= 3 * FRAME_BYTES
        assert await light.ask(content[:60_000]) == content[:60_000]
        for peer in stalled:
            await peer.close()
        await served.handler.until(lambda: len(served.handler.closed) == 10)
        assert served.server.partial_frames.byte_count == 0
