"""A proxy that reads Kafka's frames, and disturbs the requests of each seed, which it recognizes by their client id."""

import asyncio
import random
import threading
from contextlib import contextmanager, suppress

from exactlog.core.protocol.api_keys import ApiKey

_SHARES = {
    ApiKey.PRODUCE: 0.2,
    ApiKey.END_TXN: 0.2,
    ApiKey.TXN_OFFSET_COMMIT: 0.15,
    ApiKey.ADD_PARTITIONS_TO_TXN: 0.05,
    ApiKey.ADD_OFFSETS_TO_TXN: 0.05,
    ApiKey.INIT_PRODUCER_ID: 0.05,
    ApiKey.OFFSET_FETCH: 0.02,
    ApiKey.FETCH: 0.02,
}
"""The share of each API's requests that is disturbed. A lost JoinGroup would only wait for the session's timeout."""
_FAULTS = ("lost responses", "cut connections", "stalls", "late requests")
_FAULTS_PER_SEED = 14
_LATE_S_MAX = 3
_LATE_RESPONSE_S = 0.05


class Disturbance:
    """The faults of one seed. Only the proxy's thread changes it.

    Attributes:
        late: for each held request, the number of later requests that must still pass it, and its release.
    """

    def __init__(self, run):
        self.run = run
        self.random = random.Random(f"faults {run.seed}")
        self.late = []
        self._weights = [self.random.choice([1, 1, 4]) for _ in _FAULTS]
        self._left = _FAULTS_PER_SEED

    def choose(self, api_key):
        """Return the fault for a request, or None."""
        if not self._left or self.random.random() >= _SHARES.get(api_key, 0):
            return None
        self._left -= 1
        (fault,) = self.random.choices(_FAULTS, self._weights)
        self.run.count(fault, ApiKey(api_key).name)
        return fault

    async def release_due(self):
        """Deliver the late requests that are due before the next request of a transaction."""
        for held in list(self.late):
            held.requests_left -= 1
            if not held.requests_left:
                held.is_due.set()
                await held.is_delivered.wait()


class _LateRequest:
    """It arrives between two later requests, because a delay alone would rarely hit the moment that matters."""

    def __init__(self, requests_left):
        self.requests_left = requests_left
        self.is_due = asyncio.Event()
        self.is_delivered = asyncio.Event()


class _Relay:
    """One client connection, and its connection to the broker."""

    def __init__(self, client, broker, disturbances):
        self._from_client, self._to_client = client
        self._from_broker, self._to_broker = broker
        self._disturbances = disturbances
        self._lost_correlation_id = None

    async def run(self):
        responses = asyncio.create_task(self._pass_responses())
        try:
            with suppress(OSError, EOFError):
                while await self._pass_request(await _read_frame(self._from_client)):
                    pass
            await asyncio.wait([responses], timeout=_LATE_RESPONSE_S)
        finally:
            responses.cancel()
            self._to_client.close()
            self._to_broker.close()

    async def _pass_request(self, frame):
        """Return whether the connection stays open."""
        api_key = int.from_bytes(frame[4:6])
        disturbance = self._disturbances.get(frame[14 : 14 + int.from_bytes(frame[12:14], signed=True)].decode())
        fault = disturbance and disturbance.choose(api_key)
        if fault == "cut connections":
            return False
        if fault == "late requests":
            await self._deliver_late(frame, disturbance)
            return False
        if fault == "stalls":
            await asyncio.sleep(disturbance.random.choice([0.05, 0.3, 1.5]))
        elif fault == "lost responses":
            self._lost_correlation_id = self._lost_correlation_id or frame[8:12]
        if disturbance and api_key in _SHARES and api_key != ApiKey.FETCH:
            await disturbance.release_due()
            disturbance.run.log("request", ApiKey(api_key).name)
        self._to_broker.write(frame)
        return True

    async def _deliver_late(self, frame, disturbance):
        """Cut the client off, and deliver this request and the ones in flight after it when the client has moved on."""
        with suppress(TimeoutError, OSError, EOFError):
            async with asyncio.timeout(0.005):
                while True:
                    frame += await _read_frame(self._from_client)
        self._to_client.close()
        held = _LateRequest(disturbance.random.choice([2, 3, 3, 4, 4, 5, 6, 8, 12]))
        disturbance.late.append(held)
        with suppress(TimeoutError):
            await asyncio.wait_for(held.is_due.wait(), _LATE_S_MAX)
        disturbance.run.log("late delivery", ApiKey(int.from_bytes(frame[4:6])).name)
        self._to_broker.write(frame)
        await asyncio.sleep(_LATE_RESPONSE_S)
        disturbance.late.remove(held)
        held.is_delivered.set()

    async def _pass_responses(self):
        with suppress(OSError, EOFError):
            while (frame := await _read_frame(self._from_broker))[4:8] != self._lost_correlation_id:
                if not self._to_client.is_closing():
                    self._to_client.write(frame)
        self._to_client.close()


async def _read_frame(reader):
    size = await reader.readexactly(4)
    return size + await reader.readexactly(int.from_bytes(size))


@contextmanager
def proxy(port, broker_port):
    """Serve from a thread. Yield the dictionary in which the seeds register their `Disturbance` by client id."""
    disturbances = {}

    async def relay(*client):
        broker = await asyncio.open_connection("127.0.0.1", broker_port)
        await _Relay(client, broker, disturbances).run()

    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:  # It cancels the open relays at its end.
        loop = runner.get_loop()
        server = loop.run_until_complete(asyncio.start_server(relay, "127.0.0.1", port, reuse_address=True))
        thread = threading.Thread(target=loop.run_forever)
        thread.start()
        try:
            yield disturbances
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            server.close()
