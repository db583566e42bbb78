"""The Cassandra session on a scripted driver. The tests against a real node are in tests/peers."""

import asyncio
import subprocess
import sys
import threading
from types import SimpleNamespace

import pytest
from cassandra import (
    ConsistencyLevel,
    InvalidRequest,
    OperationTimedOut,
    ReadTimeout,
    Unauthorized,
    Unavailable,
    WriteTimeout,
)
from cassandra.cluster import NoHostAvailable

from exactlog.core.journal.errors import Retriable
from exactlog.journal.stores import cassandra_session
from exactlog.journal.stores.cassandra_location import CassandraLocation
from exactlog.journal.stores.cassandra_session import TRIES_MAX, CassandraSession
from exactlog.journal.stores.errors import StoreRejectedError
from tests.support.cancelling import cancel_after
from tests.support.other_processes import in_a_fork

PLACE = CassandraLocation(contact_points=(("host", 9042),), keyspace="journal")
FOR_NOW = [
    OperationTimedOut(),
    NoHostAvailable("nobody", {}),
    ReadTimeout("slow", consistency=ConsistencyLevel.LOCAL_QUORUM),
    WriteTimeout("slow", write_type=0),
    Unavailable("too few", required_replicas=2, alive_replicas=1),
]


class Response:
    """A fake driver future that calls back from another thread."""

    is_schema_agreed = True
    has_more_pages = False
    _paging_state = None
    _col_names = _col_types = ()

    def __init__(self, outcome):
        self.outcome = outcome

    def add_callbacks(self, callback, errback):
        told = errback if isinstance(self.outcome, Exception) else callback
        threading.Thread(target=told, args=(self.outcome,)).start()


class Driver:
    """A fake driver session that returns the given outcomes in order."""

    def __init__(self, *outcomes):
        self.outcomes = list(outcomes)
        self.asked = []

    def execute_async(self, statement, *_, **__):
        self.asked.append(statement)
        return Response(self.outcomes.pop(0))


@pytest.fixture(autouse=True)
def no_back_off(monkeypatch):
    monkeypatch.setattr(cassandra_session, "BACKOFF_SECONDS", 0)


def session_of(*outcomes):
    driver = Driver(*outcomes)
    return driver, CassandraSession(PLACE, None, driver)


@pytest.mark.parametrize("error", FOR_NOW, ids=lambda error: type(error).__name__)
async def test_transient_error_is_retried(error):
    driver, session = session_of(error, error, [(1,), (2,)])

    assert await session.execute("statement") == [(1,), (2,)]
    assert driver.asked == ["statement"] * 3


@pytest.mark.parametrize("error", FOR_NOW, ids=lambda error: type(error).__name__)
async def test_persistent_transient_error_raises_retriable(error):
    driver, session = session_of(*[error] * TRIES_MAX)

    with pytest.raises(Retriable, match=rf"cassandra://host:9042/journal: {type(error).__name__}") as rejected:
        await session.execute("statement")

    assert rejected.value.__cause__ is error
    assert len(driver.asked) == TRIES_MAX


async def test_invalid_statement_is_rejected_without_retry():
    driver, session = session_of(InvalidRequest("no such table"))

    with pytest.raises(StoreRejectedError):
        await session.execute("statement")
    assert len(driver.asked) == 1


@pytest.mark.parametrize("error", [Unauthorized("denied"), RuntimeError("driver bug")])
async def test_error_that_is_not_about_the_statement_is_retriable(error):
    _, session = session_of(error)

    with pytest.raises(Retriable) as raised:
        await session.execute("statement")
    assert raised.value.__cause__ is error


async def test_schema_statement_is_not_retried():
    driver, session = session_of(OperationTimedOut())

    with pytest.raises(Retriable):
        await session.execute_once("ALTER TABLE")
    assert len(driver.asked) == 1


async def test_schema_disagreement_raises_retriable():
    driver, session = session_of([])
    driver.execute_async = lambda *_, **__: disagreeing

    disagreeing = Response([])
    disagreeing.is_schema_agreed = False
    with pytest.raises(Retriable, match="schema"):
        await session.execute_once("ALTER TABLE")


async def test_execute_all_waits_for_all_statements_after_failure():
    wrong = InvalidRequest("no")
    driver, session = session_of(wrong, *[[]] * 200)

    with pytest.raises(StoreRejectedError):
        await session.execute_all([f"statement {number}" for number in range(201)])
    assert len(driver.asked) == 201


async def test_requests_in_flight_are_limited(monkeypatch):
    monkeypatch.setattr(cassandra_session, "IN_FLIGHT_MAX", 3)
    waiting = []

    class Waiting(Response):
        def add_callbacks(self, callback, errback):
            waiting.append(callback)

    driver, session = session_of()
    driver.execute_async = lambda *_, **__: Waiting([])
    asked = asyncio.ensure_future(session.execute_all(["statement"] * 10))
    seen = []
    while not asked.done():
        await asyncio.sleep(0)
        if waiting:
            seen.append(len(waiting))
            waiting.pop()([])

    await asked
    assert max(seen) == 3


async def test_late_result_of_cancelled_request_is_dropped():
    driver, session = session_of()
    callbacks = []

    class Waiting(Response):
        def add_callbacks(self, callback, errback):
            callbacks.append(callback)

    driver.execute_async = lambda *_, **__: Waiting([])
    asked = asyncio.ensure_future(session.execute("statement"))
    await asyncio.sleep(0)  # let the request start
    await asyncio.sleep(0)
    assert callbacks
    asked.cancel()
    with pytest.raises(asyncio.CancelledError):
        await asked
    callbacks[0]([])
    await asyncio.sleep(0)


def test_session_works_across_event_loops():
    _, session = session_of(*[[(number,)] for number in range(4)])

    assert [asyncio.run(session.execute("statement")) for _ in range(4)] == [[(0,)], [(1,)], [(2,)], [(3,)]]


def test_forked_child_neither_uses_nor_closes_the_session():
    _, session = session_of([(1,)])

    assert in_a_fork(lambda: asyncio.run(session.execute("statement"))) == "ForkedError"
    assert in_a_fork(lambda: asyncio.run(session.close())) == ""


async def test_cancelled_connect_shuts_the_cluster_down(monkeypatch):
    is_shut_down = threading.Event()
    cluster = SimpleNamespace(connect=lambda: is_shut_down.wait(60), shutdown=is_shut_down.set)
    monkeypatch.setattr(cassandra_session, "_WatchedCluster", lambda *_, **__: cluster)
    location = CassandraLocation(contact_points=(("127.0.0.1", 1),), keyspace="journal")

    assert await cancel_after(asyncio.create_task(CassandraSession.connect(location)), 1)
    assert is_shut_down.is_set()


def test_missing_driver_error_names_the_extra():
    program = (
        "import sys; sys.modules['cassandra'] = None\n"
        "from exactlog.journal.stores.store_url import journal_store\n"
        "journal_store('memory:')\n"
        "try: journal_store('cassandra://host/journal')\n"
        "except Exception as error: print(error.code, '|', error.hint)\n"
    )
    told = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout

    assert told.startswith("driver-missing |")
    assert "exactlog[cassandra]" in told
