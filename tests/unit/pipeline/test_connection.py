"""The value from which the pipeline builds every client."""

import pickle

import pytest

from exactlog.client.ports import ClientSettings
from exactlog.pipeline.connection import Connection, connection_to
from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.read.read_options import options_of_log, parse_read_options
from exactlog.pipeline.write.write_options import parse_write_options


def test_connection_survives_options_and_pickling():
    connection = Connection("a:1,b:2", (("security.protocol", "PLAINTEXT"),))

    assert parse_read_options(options_of_log(None, connection, ["t"])).connection == connection
    assert pickle.loads(pickle.dumps(parse_write_options(connection.options()))).connection == connection
    assert connection_to("kafka://a:1") == Connection("a:1")


@pytest.mark.parametrize("parse", [parse_read_options, parse_write_options])
@pytest.mark.parametrize("name", ["kafka.security.protocol", "kafka.sasl.jaas.config", "kafka.ssl.truststore.location"])
def test_unsupported_security_option_is_rejected_without_its_value(parse, name):
    with pytest.raises(InvalidOptionError, match=name) as caught:
        parse({"bootstrap": "a:1", name: "secret"})

    assert "secret" not in str(caught.value)


def test_repr_hides_the_properties():
    assert "secret" not in repr(Connection("a:1", (("sasl.password", "secret"),)))


def test_timeout_option_sets_the_deadline():
    connection = parse_read_options({"bootstrap": "a:1", "kafka.default.api.timeout.ms": "1500"}).connection

    assert connection.settings(ClientSettings()).deadline_ms == 1500
