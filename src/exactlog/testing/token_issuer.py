"""A minimal identity provider for a test broker: a signing key, and a token endpoint on loopback."""

import json
import math
import threading
from base64 import b64decode
from collections.abc import Mapping
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Final
from urllib.parse import parse_qsl, unquote_plus

from joserfc import jwk, jwt

from exactlog.core.model.clock import Clock
from exactlog.testing.clock import RealClock

ISSUER: Final = "exactlog-test"
AUDIENCE: Final = "exactlog"

_FORM_BYTES_MAX: Final = 64 * 1024


class TokenIssuer:
    """Signs tokens, which are dated by `clock`."""

    def __init__(self, lifetime_s: float) -> None:
        self.lifetime_s = lifetime_s
        self.clock: Clock = RealClock()
        self._key = jwk.ECKey.generate_key("P-256", auto_kid=True)

    def key_set(self) -> str:
        """Return the public key as a JSON Web Key Set."""
        return json.dumps({"keys": [self._key.as_dict(private=False)]})

    def token(self, user: str, changes: Mapping[str, object]) -> str:
        """Sign a token with the usual claims and `changes`, in which None removes a claim."""
        now_s = self.clock.now_ms() / 1000
        usual = {
            "iss": ISSUER,
            "aud": AUDIENCE,
            "sub": user,
            "iat": int(now_s),
            "exp": math.ceil(now_s + self.lifetime_s),
        }
        claims = {name: value for name, value in {**usual, **changes}.items() if value is not None}
        return jwt.encode({"alg": "ES256", "kid": self._key.kid}, claims, self._key)


class TokenEndpoint(ThreadingTCPServer):
    """Serves the client credentials grant in a thread, until `stop`. A client's id is its user name."""

    daemon_threads = True
    request_queue_size = 128
    timeout = 0.2  # how soon the thread notices `stop`

    def __init__(self, issuer: TokenIssuer, secrets: Mapping[str, str]) -> None:
        super().__init__(("127.0.0.1", 0), _TokenRequest)
        self.issuer = issuer
        self.secrets = secrets
        self.url = f"http://127.0.0.1:{self.server_address[1]}/token"
        self._is_stopping = False
        threading.Thread(target=self._serve, name="exactlog-token-endpoint", daemon=True).start()

    def stop(self) -> None:
        """Stop without waiting, because the garbage collector may call this on any thread."""
        self._is_stopping = True

    def _serve(self) -> None:
        with self:
            while not self._is_stopping:
                self.handle_request()


class _TokenRequest(BaseHTTPRequestHandler):
    server: TokenEndpoint
    timeout = 10

    def do_POST(self) -> None:
        issuer = self.server.issuer
        try:
            user = self._authenticate()
        except ValueError:
            self._respond(HTTPStatus.BAD_REQUEST, error="invalid_request")
            return
        if user is None:
            self._respond(HTTPStatus.UNAUTHORIZED, error="invalid_client")
            return
        grant = {"access_token": issuer.token(user, {}), "token_type": "Bearer", "expires_in": issuer.lifetime_s}
        self._respond(HTTPStatus.OK, **grant)

    def log_message(self, *_: object, **__: object) -> None:
        """Keep requests out of the test's output."""

    def _authenticate(self) -> str | None:
        """Accept credentials in the form or in the header, where only some clients percent-encode them."""
        size = min(int(self.headers.get("Content-Length", 0)), _FORM_BYTES_MAX)
        form = dict(parse_qsl(self.rfile.read(size).decode()))
        user, _, secret = b64decode(self.headers.get("Authorization", "").partition(" ")[2]).decode().partition(":")
        candidates = (
            (user, secret),
            (unquote_plus(user), unquote_plus(secret)),
            (form.get("client_id", ""), form.get("client_secret", "")),
        )
        return next((name for name, given in candidates if self.server.secrets.get(name) == given), None)

    def _respond(self, status: HTTPStatus, **fields: object) -> None:
        content = json.dumps(fields).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)
