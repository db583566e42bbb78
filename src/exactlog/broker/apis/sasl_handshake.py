"""SaslHandshake (key 17), versions 0 and 1.

Chooses PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512 on a SASL listener. `broker/security/sasl_login.py` handles it there. This
handler sees it only on another listener or after authentication. Sessions do not expire, so clients never
re-authenticate (KIP-368).

Errors: UNSUPPORTED_SASL_MECHANISM, ILLEGAL_SASL_STATE (not a SASL listener, or already authenticated).
"""

from exactlog.broker.request_context import RequestContext
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse


def handle(_request: SaslHandshakeRequest, _context: RequestContext) -> SaslHandshakeResponse:
    return SaslHandshakeResponse(error_code=ErrorCode.ILLEGAL_SASL_STATE)
