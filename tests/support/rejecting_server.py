"""A loopback server that rejects every request and quotes all of it. It disconnects a client that does not speak HTTP.

It runs as a program, because a client may hold Python's lock while it waits. It ends with its standard input.
"""

import json
import sys
import threading
from base64 import b64decode
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from xml.sax.saxutils import escape


class Handler(BaseHTTPRequestHandler):
    def handle(self):
        if self.rfile.peek(1)[:1].isalpha():
            super().handle()

    def reject(self):
        body = self.rfile.read(int(self.headers["Content-Length"] or 0)).decode(errors="replace")
        kind, _, login = self.headers.get("Authorization", "").partition(" ")
        if kind == "Basic":
            login = b64decode(login).decode()
        quoted = " ".join([body, login, self.path, *self.headers.values()])
        text = json.dumps({"message": quoted, "error": {"message": quoted, "type": "Forbidden", "code": 403}})
        if any(name.lower().startswith(("x-amz", "x-ms")) for name in self.headers):
            text = f"<Error><Code>AccessDenied</Code><Message>{escape(quoted)}</Message></Error>"
        self.send_response_only(403)
        self.send_header("Content-Length", str(len(text.encode())))
        self.send_header("Connection", "close")
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(text.encode())

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = reject  # noqa: N815  the base class's names


if __name__ == "__main__":
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        sys.stdout.write(f"{server.server_port}\n")
        sys.stdout.flush()
        sys.stdin.read()
        server.shutdown()
