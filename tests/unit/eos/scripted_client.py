"""A fake client that records its calls and fails at the steps that a test chooses."""

from exactlog.eos.consumer_state import ConsumerState, Membership

PLACE = ("orders", 0)


class ClientError(Exception):
    """Stands for a client library's exception. `meaning` is the error class that it is classified as."""

    def __init__(self, meaning):
        super().__init__("refused")
        self.meaning = meaning


class ScriptedClient:
    """A fake client whose clock advances only in `pause`."""

    def __init__(self, *, has_consumer=True):
        self.has_consumer = has_consumer
        self.producer_key = id(self)
        self.asked = []
        self.failures = {}
        self.has = Membership("generation 1", frozenset({PLACE}))
        self.now_s = 0.0
        self.state = ConsumerState()

    def fail(self, step, *meanings, times=1):
        self.failures[step] = [meaning for meaning in meanings for _ in range(times)]

    async def _step(self, step, note=None):
        self.asked.append(step if note is None else (step, note))
        if self.failures.get(step):
            raise ClientError(self.failures[step].pop(0))

    async def begin(self, *, timeout_s):
        await self._step("begin")

    async def send(self, message, *, timeout_s):
        await self._step("send", message.value)

    async def deliver(self, *, timeout_s):
        await self._step("deliver")

    async def membership(self):
        return self.has

    def consumer_state(self):
        return self.state

    def read_positions(self):
        return {}

    async def send_offsets(self, offsets, membership, *, timeout_s):
        assert membership == self.has
        await self._step("send_offsets", offsets)

    async def commit(self, *, timeout_s):
        await self._step("commit")

    async def abort(self, *, timeout_s):
        await self._step("abort")

    async def rewind(self, *, timeout_s):
        await self._step("rewind")
        return {}

    async def pause(self, seconds):
        self.now_s += seconds

    def typed(self, error, *, doing):
        return error.meaning(f"{doing}: {error}") if isinstance(error, ClientError) else None
