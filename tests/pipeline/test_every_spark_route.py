"""Every kind of topic, on the routes of `tests/contract/routes/table.py` that need Spark."""

from functools import partial

import pytest

from exactlog.core.group.share.dead_letter_format import processor_letter_headers
from exactlog.core.model.errors import UnsupportedError
from exactlog.pipeline import copy_topics
from tests.contract.routes.kinds import KINDS, redriven_headers
from tests.contract.routes.routes import Routes
from tests.contract.routes.table import SPARK_ROUTES, check_pair, source_and_backup

pytestmark = pytest.mark.peer


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with source_and_backup(tmp_path_factory.mktemp("routes")) as found:
        yield found


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("route", SPARK_ROUTES)
def test_route_gives_the_same_data_or_names_the_cause(spark, source, tmp_path, capfd, caplog, *, route, kind):
    take, causes = SPARK_ROUTES[route]
    routes = Routes(*source, KINDS[kind], tmp_path)

    check_pair(
        routes, partial(take, spark=spark), causes.get(kind), messages=lambda: capfd.readouterr().err + caplog.text
    )


def copy_as(spark, broker, topic, target, folder):
    address = broker.bootstrap_servers
    job = {"txn_app_id": target, "checkpoint": folder / target}
    copy_topics(spark, bootstrap=address, topics=[topic], to=address, target_topic=target, **job)


def test_redriven_record_names_its_new_topic_in_a_copy(spark, source, tmp_path):
    broker, _ = source

    copy_as(spark, broker, "orders", "renamed", tmp_path)

    assert [each.headers for each in broker.records("renamed", 2)] == [(), redriven_headers("renamed")]


def test_letter_of_an_action_is_copied_anywhere_but_into_its_journal(spark, source, tmp_path):
    broker, _ = source
    purge = [("journal.action", b'{"purge":{}}')]
    headers = processor_letter_headers(purge, group_id="stats", topic="carts", partition=0, offset=0, message="")
    broker.produce("failed-actions", None, key="ann", headers=headers)

    copy_as(spark, broker, "failed-actions", "archive", tmp_path)
    with pytest.raises(UnsupportedError) as caught:
        copy_as(spark, broker, "failed-actions", "carts", tmp_path)

    assert "journal.action" in caught.value.hint
    assert (len(broker.records("archive", 1)), broker.records("carts")) == (1, [])
