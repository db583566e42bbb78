"""SaslAuthenticate (key 36), versions 0 to 2.

Carries the messages of a SASL mechanism. `broker/security/sasl_login.py` handles it during authentication, and this
handler at any other time.

Errors: SASL_AUTHENTICATION_FAILED, ILLEGAL_SASL_STATE (not a SASL listener, or already authenticated).
"""

from exactlog.broker.request_context import RequestContext
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.sasl_authenticate import SaslAuthenticateRequest, SaslAuthenticateResponse


def handle(_request: SaslAuthenticateRequest, _context: RequestContext) -> SaslAuthenticateResponse:
    return SaslAuthenticateResponse(
        error_code=ErrorCode.ILLEGAL_SASL_STATE,
        error_message="The listener does not use SASL, or the connection is already authenticated.",
    )
