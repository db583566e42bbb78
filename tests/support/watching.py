"""Wait for a broker in another thread to reach some state."""

from tests.support.waiting import wait_until


def requests_handled(broker, api):
    """Return the number of requests of an API that the broker has started to handle."""
    return broker.metrics().get(f'exactlog_requests_total{{api="{api}"}}', 0)


def wait_published(broker):
    """Wait until all acknowledged writes have delta versions, so that readers of the directory see them.

    Records produced afterwards go into a later version.
    """

    async def flush():
        await broker._running_node().services.scheduler.flush()

    broker._call(flush)


class RequestCount:
    """Counts the requests of one API that a broker has handled since this object was created."""

    def __init__(self, broker, api):
        self._broker = broker
        self._api = api
        self._before = requests_handled(broker, api)

    def wait_for(self, count):
        """Wait until `count` requests have been handled and their ready responses are written to the sockets."""
        wait_until(lambda: requests_handled(self._broker, self._api) >= self._before + count)
        self._broker.metrics()  # one more iteration of the loop
