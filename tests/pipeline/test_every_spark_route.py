"""Every kind of topic, on the routes of `tests/contract/routes/table.py` that need Spark."""

from functools import partial

import pytest

from tests.contract.routes.kinds import KINDS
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
