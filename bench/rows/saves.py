"""Saves of new aggregates with `Application.save`, compared with the SQLite module of the `eventsourcing` library.

Each round starts on a new log and store.
"""

import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from functools import partial
from itertools import chain
from typing import Final
from uuid import UUID

from eventsourcing.application import Application
from eventsourcing.domain import Aggregate

from bench.harness.rows import P99, VALUE, Figures, MeasurementError, Row, Session, Side, latencies_ms, p99
from bench.harness.systems import new_broker, new_folder

WARM_UP_SAVES: Final = 20

Environment = Mapping[str, str]


class Order(Aggregate):
    """An aggregate whose first event takes about 200 bytes."""

    def __init__(self, note: str) -> None:
        self.note = note


def _started(env: Environment) -> Application[UUID]:
    application = Application[UUID](env=dict(env))
    for _ in range(WARM_UP_SAVES):
        application.save(Order("x" * 100))
    return application


def _save_for(application: Application[UUID], seconds: float) -> list[float]:
    return latencies_ms(lambda: application.save(Order("x" * 100)), seconds)


def _check_recorded(application: Application[UUID], count: int) -> None:
    if (last := application.recorder.max_notification_id()) != count:
        raise MeasurementError(f"the last notification id is {last} after {count} saves")


def _in_threads(threads: int, env: Environment, seconds: float) -> Figures:
    """Save from threads that share one application."""
    with closing(_started(env)) as application, ThreadPoolExecutor(threads) as executor:
        began = time.monotonic()
        of_threads = executor.map(lambda _: _save_for(application, began + seconds - time.monotonic()), range(threads))
        latencies = list(chain.from_iterable(of_threads))
        elapsed = time.monotonic() - began
        _check_recorded(application, WARM_UP_SAVES + len(latencies))
    return {VALUE: len(latencies) / elapsed, P99: p99(latencies)}


def _on_exactlog(url: str) -> Environment:
    """The application also replicates its log into a SQLite store, as it does by default."""
    store = f"sqlite:///{new_folder()}/store.sqlite"
    return {"PERSISTENCE_MODULE": "exactlog.journal.eventsourcing", "EXACTLOG_URL": url, "EXACTLOG_STORE_URL": store}


def _embedded(_: Session) -> AbstractContextManager[Environment]:
    return nullcontext(_on_exactlog(f"embedded:{new_folder()}/log"))


@contextmanager
def _served(session: Session) -> Iterator[Environment]:
    with new_broker(session) as broker:
        yield _on_exactlog(f"kafka://{broker.address}")


def _sqlite(_: Session) -> AbstractContextManager[Environment]:
    """The default lock timeout of 5 s is too short for 50 threads."""
    file = str(new_folder() / "events.sqlite")
    return nullcontext(
        {"PERSISTENCE_MODULE": "eventsourcing.sqlite", "SQLITE_DBNAME": file, "SQLITE_LOCK_TIMEOUT": "60"}
    )


def _side(
    backend: Callable[[Session], AbstractContextManager[Environment]], save: Callable[[Environment, float], Figures]
) -> Side:
    def run(session: Session, seconds: float) -> Figures:
        with backend(session) as env:
            return save(env, seconds)

    return lambda session: partial(run, session)


def _row(name: str, how: str, ours: Side, peer: Side, peer_name: str = "Its SQLite module") -> Row:
    return Row(f"saves-{name}", f"`eventsourcing` saves, {how}", "saves/s", ours, peer, peer_name)


_ONE, _FIFTY = partial(_in_threads, 1), partial(_in_threads, 50)
_ONE_ON_SQLITE = _side(_sqlite, _ONE)

ROWS: Final = (
    _row("embedded", "one thread, embedded", _side(_embedded, _ONE), _ONE_ON_SQLITE),
    _row("served", "one thread, served", _side(_served, _ONE), _ONE_ON_SQLITE),
    _row("threads", "50 threads, embedded", _side(_embedded, _FIFTY), _side(_sqlite, _FIFTY)),
)
