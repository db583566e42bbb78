"""Dynamic broker configuration changes are serialised and survive a restart."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

from exactlog.broker.running_config import RunningConfig
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DamageError, KafkaError
from exactlog.storage.catalog.catalog import BrokerScope, Catalog, CatalogError

STARTED_WITH = BrokerConfig(retention_ms=1)


@pytest.fixture
def catalog():
    catalog = Catalog(None)
    yield catalog
    catalog.close()


@pytest.fixture
def executor():
    with ThreadPoolExecutor(1) as executor:
        yield executor


@pytest.fixture
def running(catalog, executor):
    return RunningConfig(STARTED_WITH, catalog, executor)


def setting(**values):
    """Return a change that adds these keys to the current settings. Underscores in keys become dots."""
    return lambda before: {**before, **{key.replace("_", "."): value for key, value in values.items()}}


async def test_node_setting_overrides_cluster_setting_which_overrides_startup(running, catalog, executor):
    assert running.current.retention_ms == 1

    await running.alter(BrokerScope.CLUSTER, setting(retention_ms="2", segment_bytes="200"))
    await running.alter(BrokerScope.NODE, setting(retention_ms="3"))

    assert (running.current.retention_ms, running.current.segment_bytes) == (3, 200)
    assert RunningConfig(STARTED_WITH, catalog, executor).current == running.current
    await running.alter(BrokerScope.NODE, lambda _: {})
    assert running.current.retention_ms == 2


async def test_concurrent_changes_are_serialised(running):
    changes = [setting(retention_ms="2"), setting(segment_bytes="200"), setting(retention_bytes="20")]

    await asyncio.gather(*(running.alter(BrokerScope.NODE, change) for change in changes))

    assert running.layers.node == {"retention.ms": "2", "segment.bytes": "200", "retention.bytes": "20"}


async def test_listeners_are_notified_before_alter_returns(running):
    told = []

    async def tell(config):
        await asyncio.sleep(0)
        told.append(config.retention_ms)

    running.when_changed(tell)
    await running.alter(BrokerScope.NODE, setting(retention_ms="2"))

    assert told == [2]


async def test_invalid_value_is_rejected_and_changes_nothing(running):
    before = running.layers

    for work in (running.check, running.alter):
        with pytest.raises(KafkaError, match="Not a number of type LONG") as rejected:
            await (work(BrokerScope.NODE, setting(retention_ms="soon")) or asyncio.sleep(0))
        assert rejected.value.error_code == ErrorCode.INVALID_REQUEST
    assert running.layers is before


async def test_check_does_not_apply_the_change(running):
    running.check(BrokerScope.NODE, setting(retention_ms="2"))

    assert running.current.retention_ms == 1


async def test_change_is_not_applied_if_the_catalog_write_fails(running, catalog, monkeypatch):
    def reject(*args):
        raise CatalogError("database or disk is full")

    monkeypatch.setattr(catalog, "set_broker_config", reject)
    with pytest.raises(KafkaError) as rejected:
        await running.alter(BrokerScope.NODE, setting(retention_ms="2"))

    assert rejected.value.error_code == ErrorCode.KAFKA_STORAGE_ERROR
    assert running.current.retention_ms == 1


def test_invalid_stored_setting_raises_damage_error(catalog, executor):
    catalog.set_broker_config(BrokerScope.NODE, {"retention.ms": "soon"})

    with pytest.raises(DamageError, match=r"retention\.ms"):
        RunningConfig(STARTED_WITH, catalog, executor)
