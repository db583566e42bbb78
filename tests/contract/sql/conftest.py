"""Each case runs with both kinds of worker, and with the kinds of `database` that its `on` marker lists."""

import pytest

from exactlog.testing import Broker
from tests.contract.sql.workers import ProcessorService, ProjectionService
from tests.support.broker_fixtures import NO_RETENTION


@pytest.fixture(scope="module")
def broker():
    with Broker(config={"in.memory": True, "group.initial.rebalance.delay.ms": 0, **NO_RETENTION}) as broker:
        yield broker


@pytest.fixture(params=["projection", "processor"])
def service(request, broker, kind, tmp_path):
    is_sqlite = kind.startswith("sqlite")
    server = None if is_sqlite else request.getfixturevalue("postgresql")
    url = f"sqlite:///{tmp_path}/shop.db" if is_sqlite else server.create_database()
    with {"projection": ProjectionService, "processor": ProcessorService}[request.param](broker, kind, url) as service:
        yield service
    if not is_sqlite:  # each database takes several megabytes
        server.execute(f"DROP DATABASE {service.engine.url.database} WITH (FORCE)")
