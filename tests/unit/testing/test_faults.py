import errno

import pytest
from confluent_kafka import Producer

from exactlog.core.model.errors import ConfigError
from exactlog.storage.fault_points import CREATE_AFTER_RENAME
from exactlog.testing import Broker
from exactlog.testing.faults import armed, points


class Crash(BaseException):
    pass


def test_crash_points_are_listed_with_descriptions():
    listed = {point.name: point.description for point in points()}

    assert listed["storage.create.after_rename"] == CREATE_AFTER_RENAME.description


def test_armed_point_raises_its_exception_only_within_the_block():
    with armed(CREATE_AFTER_RENAME.name, Crash("here"), at=2) as order:
        CREATE_AFTER_RENAME.reach()
        assert not order.has_fired
        with pytest.raises(Crash, match="here"):
            CREATE_AFTER_RENAME.reach()
        assert order.has_fired

    CREATE_AFTER_RENAME.reach()


def test_armed_point_calls_its_function():
    called = []
    with armed(CREATE_AFTER_RENAME.name, lambda: called.append(1)):
        CREATE_AFTER_RENAME.reach()

    assert called == [1]


def test_unreached_point_is_disarmed_however_the_block_ends():
    with pytest.raises(Crash, match="of the test"), armed(CREATE_AFTER_RENAME.name, Crash("of the point")):
        raise Crash("of the test")

    CREATE_AFTER_RENAME.reach()


def test_unknown_point_is_rejected():
    with pytest.raises(ConfigError, match=r"storage\.create"), armed("storage.create", Crash()):
        pass


def test_disk_error_at_a_crash_point_reaches_the_client():
    errors = []
    with Broker() as broker:
        broker.create_topic("orders")
        producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "retries": 0, "log_level": 0})
        with armed("storage.round.before_write", OSError(errno.ENOSPC, "No space left on device")) as order:
            producer.produce("orders", b"refused", on_delivery=lambda error, _: errors.append(error))
            producer.flush()
        producer.produce("orders", b"taken", on_delivery=lambda error, _: errors.append(error))
        producer.flush()

    assert order.has_fired
    assert errors[0] is not None
    assert errors[1] is None
