"""Adds the parts of Google's XML API that fake-gcs-server lacks, and that obstore and delta-rs use.

An upload or a delete becomes its request in the JSON API, so the emulator still decides each precondition. The proxy
has a process of its own, because a client may hold Python's lock while it waits for a response.
"""

import re
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, quote, unquote

_LISTED_OBJECT = re.compile(rb"<Contents><Key>(.*?)</Key>.*?</Contents>")
_writing = threading.Lock()  # This makes a precondition and its write one step, as at Google.


@contextmanager
def running_gcs_proxy(emulator_port: int) -> Iterator[int]:
    """Yield the proxy's port. It ends when its standard input is closed."""
    command = [sys.executable, "-I", __file__, str(emulator_port)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        yield int(process.stdout.readline())


class _Server(ThreadingHTTPServer):
    request_queue_size = 128


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_: object) -> None:
        pass

    def do_GET(self) -> None:
        sent = self.rfile.read(int(self.headers["Content-Length"] or 0))
        headers = {name: text for name, text in self.headers.items() if name.lower() not in {"host", "accept-encoding"}}
        with closing(HTTPConnection("127.0.0.1", int(sys.argv[1]), timeout=60)) as emulator:
            emulator.request(*self._translated(), sent, headers)
            response = emulator.getresponse()
            content = response.read()
        if start := dict(parse_qsl(self.path.partition("?")[2])).get("start-after"):
            content = _LISTED_OBJECT.sub(lambda entry: entry[0] if entry[1].decode() > start else b"", content)
        returned = {"etag": '"none"'} | {name.lower(): text for name, text in response.getheaders()}
        returned.pop("transfer-encoding", None)
        if self.command != "HEAD":
            returned["content-length"] = str(len(content))
        self.send_response_only(response.status)
        for name, text in returned.items():
            self.send_header(name, text)
        self.end_headers()
        self.wfile.write(content)

    def do_PUT(self) -> None:
        with _writing:
            self.do_GET()

    do_POST = do_HEAD = do_DELETE = do_GET  # noqa: N815  the base class's names

    def _translated(self) -> tuple[str, str]:
        bucket, _, key = unquote(self.path).removeprefix("/").partition("/")
        name = quote(key, safe="")
        if bucket in {"storage", "upload"} or self.command not in {"PUT", "DELETE"}:
            return self.command, self.path
        if self.command == "DELETE":
            return "DELETE", f"/storage/v1/b/{bucket}/o/{name}"
        path = f"/upload/storage/v1/b/{bucket}/o?uploadType=media&name={name}"
        if generation := self.headers["x-goog-if-generation-match"]:
            path += f"&ifGenerationMatch={generation}"
        return "POST", path


if __name__ == "__main__":
    server = _Server(("127.0.0.1", 0), _Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    sys.stdout.write(f"{server.server_port}\n")
    sys.stdout.flush()
    sys.stdin.read()
