"""SaslHandshake (key 17), versions 0 and 1.

Chooses a mechanism on a SASL listener, or renews a session that expires (KIP-368). `broker/security/sasl_login.py`
handles both. This handler sees it only on another listener, or in a session that never expires.

Errors: UNSUPPORTED_SASL_MECHANISM, ILLEGAL_SASL_STATE (not a SASL listener, or already authenticated).
"""

from exactlog.broker.request_context import RequestContext
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse


def handle(_request: SaslHandshakeRequest, _context: RequestContext) -> SaslHandshakeResponse:
    return SaslHandshakeResponse(error_code=ErrorCode.ILLEGAL_SASL_STATE)
