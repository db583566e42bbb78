"""The outcome of each pair of a route and a kind of topic: the same data, or a warning or an error with the cause."""

import re
from contextlib import contextmanager
from functools import partial

from exactlog.backup import create_backup
from exactlog.errors import ExactlogError
from exactlog.pipeline import export_delta, export_iceberg, export_parquet
from exactlog.testing import Broker
from tests.contract.routes.kinds import CENTS, KINDS, write_all
from tests.contract.routes.routes import CommandFailedError, Routes
from tests.support.waiting import wait_until

_WAL = {"wal": "a WAL region"}
_EXPORT = _WAL | {"journal": "export-journals"}
_MOVE = {"journal": "journal copy"}
_NO_JOURNAL = dict.fromkeys(KINDS.keys() - {"journal"}, "not actions")

ROUTES = {
    "direct": (Routes.direct, {}),
    "arrow-broker": (Routes.arrow, _WAL),
    "arrow-directory": (lambda routes: routes.arrow(routes.source.data_dir), _WAL),
    "arrow-backup": (lambda routes: routes.arrow(routes.backup), _WAL),
    "delta": (lambda routes: routes.export(export_delta), _EXPORT),
    "iceberg": (lambda routes: routes.export(export_iceberg), _EXPORT),
    "parquet": (lambda routes: routes.export(export_parquet), _EXPORT),
    "processor": (Routes.processor, _WAL | {"journal": "holds event journals"}),
    "whole-restore": (Routes.whole_restore, {}),
    "archive": (Routes.archive, _WAL | {"journal": "holds event journals"}),
    "topic-restore": (lambda routes: routes.after(routes.topic_restore), _MOVE),
    "consume-and-produce": (lambda routes: routes.after(routes.dump), _MOVE | _WAL),
    "journal-copy": (lambda routes: routes.after(routes.journal_copy), _NO_JOURNAL),
}
"""Each route, with the words of its warning or error for the kinds whose data it cannot give."""
SPARK_ROUTES = {
    "sql": (Routes.spark_sql, _WAL),
    "copy": (lambda routes, spark: routes.after(partial(routes.spark_copy, spark)), _MOVE),
}
_NEEDLESS = re.compile(r"holds event journals|a WAL region|schema ids|not actions|cannot ")


@contextmanager
def source_and_backup(folder):
    """Yield a broker that has a topic of each kind, and the URL of its backup."""
    start = partial(Broker, folder / "data", config={"flush.mode": "none"}, registry=True)
    with start() as broker:
        write_all(broker)
    create_backup(folder / "backup", folder / "data")
    with start() as broker:
        yield broker, (folder / "backup").as_uri()


def check_pair(routes, take, cause, *, messages):
    """Take a route. `messages` returns all that has been logged or printed."""
    try:
        found = take(routes)
    except ExactlogError as error:
        found = f"{error} {error.hint}"
    except CommandFailedError:
        found = "failed"
    said = messages()
    if cause is not None:
        # The warning of a Spark task can arrive after its result.
        wait_until(lambda: cause in f"{said} {found} {messages()}", describe=lambda: (found, said))
        return
    if take is Routes.processor:
        assert found == [each.value for each in routes.source.records(routes.kind.topic, len(CENTS))]
    else:
        assert found == CENTS, (found, said)
        assert set(map(type, found)) == {routes.kind.number_type}
    assert not _NEEDLESS.search(said), said
