"""A connection that is accepted while the HTTP server is aborted never reaches the closed broker."""

import pytest

from exactlog.http.server import HttpServer
from exactlog.testing import Broker
from tests.http.support import Http


def test_connection_that_an_abort_overtakes_is_closed_without_a_response(monkeypatch):
    make_protocol = HttpServer._make_protocol

    def accept_and_abort(server, config):
        protocol = make_protocol(server, config)
        protocol.loop.call_soon(server.abort)  # before the protocol gets its connection
        return protocol

    monkeypatch.setattr(HttpServer, "_make_protocol", accept_and_abort)
    with Broker(http=True) as broker:
        broker.create_topic("orders")

        with pytest.raises(ConnectionError):
            Http(broker.http_url).append("orders", "a")
