import json
import threading
from base64 import b64encode
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from demo.ports import reserve_ports
from exactlog.client.registry import RegistryClient, RegistryError, RegistryUnavailableError, with_login
from exactlog.core.model.errors import ConfigError


@pytest.fixture
def server():
    """A server that sends its `responses` in turn, and keeps the `requests`."""

    class Handler(BaseHTTPRequestHandler):
        def respond(self):
            served.requests.append((self.command, self.path, self.headers["Authorization"]))
            status, body = served.responses.pop(0)
            content = body if isinstance(body, bytes) else json.dumps(body).encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(content)))
            self.send_header("Location", "/elsewhere")
            self.end_headers()
            self.wfile.write(content)

        do_GET = do_DELETE = respond  # noqa: N815

        def log_message(self, *arguments):
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as served:
        served.requests, served.responses, served.address = [], [], f"127.0.0.1:{served.server_port}"
        threading.Thread(target=served.serve_forever, args=(0.01,), daemon=True).start()
        yield served
        served.shutdown()


def test_request_retries_server_errors_and_sends_the_login(server):
    server.responses += [(503, b"busy"), (429, {}), (200, ["a"])]
    client = RegistryClient(with_login(f"http://{server.address}/base/", "ann:p@ss/,w:d"))
    assert client.request("GET", "/subjects") == ["a"]
    assert server.requests == [("GET", "/base/subjects", "Basic " + b64encode(b"ann:p@ss/,w:d").decode())] * 3


def test_request_tries_the_next_url(server):
    server.responses += [(200, 1)]
    (closed,) = reserve_ports(1)
    assert RegistryClient(f"http://127.0.0.1:{closed},http://{server.address}").request("GET", "/") == 1


@pytest.mark.parametrize(
    ("status", "body", "error_code"),
    [(404, {"error_code": 40403, "message": "no"}, 40403), (404, b"<html>", None), (200, b"<", None), (307, b"", None)],
)
def test_rejection_has_the_registrys_code_and_no_password(server, status, body, error_code):
    server.responses += [(status, body)]
    client = RegistryClient(f"http://ann:secret@{server.address}")
    with pytest.raises(RegistryError) as raised:
        client.request("GET", "/schemas/ids/1")
    assert (raised.value.status, raised.value.error_code, len(server.requests)) == (status, error_code, 1)
    assert "secret" not in f"{raised.value} {raised.value.hint} {client!r}"


def test_delete_that_was_sent_is_not_repeated(server):
    server.responses += [(500, {"error_code": 50002, "message": "timeout"})]
    with pytest.raises(RegistryUnavailableError, match="may or may not"):
        RegistryClient(f"http://{server.address}").request("DELETE", "/subjects/a")
    assert len(server.requests) == 1


@pytest.mark.parametrize("url", ["ann:secret@host", "http://ann:secret/x@host", "http://ann:1/secret@host", "http://"])
def test_malformed_url_is_rejected_without_showing_it(url):
    with pytest.raises(ConfigError) as raised:
        RegistryClient(url)
    assert "secret" not in str(raised.value)
