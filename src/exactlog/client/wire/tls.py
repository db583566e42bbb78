"""The client's TLS context, and the explanation of TLS failures."""

import re
import ssl
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from exactlog.client.ports import AuthenticationError
from exactlog.client.wire.addresses import Address
from exactlog.core.model.errors import ConfigError

_AUTHORITY: Final = (
    "is signed by an unknown authority",
    "Set ssl.ca.location to the PEM file of the authority that signed it.",
)
_HOST_NAME: Final = (
    "is not valid for the host name {host}",
    "Connect to a name that the certificate lists, or issue a certificate for this one.",
)
_BROKER_CERTIFICATE: Final = {  # by OpenSSL's X509_V_ERR number
    9: ("is not valid yet", "Check this machine's clock."),
    10: ("has expired", "Renew the broker's certificate, or check this machine's clock."),
    **dict.fromkeys((2, 18, 19, 20, 21), _AUTHORITY),
    **dict.fromkeys((62, 64), _HOST_NAME),
}
_ALERTS: Final = {
    "CERTIFICATE_REQUIRED": "the broker expects a client certificate",
    "CERTIFICATE_EXPIRED": "the client certificate has expired",
    "UNKNOWN_CA": "the client certificate is signed by an authority that is unknown to the broker",
    **dict.fromkeys(
        ("BAD_CERTIFICATE", "CERTIFICATE_UNKNOWN", "UNSUPPORTED_CERTIFICATE", "DECRYPT_ERROR"),
        "the broker expects a client certificate that it trusts",
    ),
    "HANDSHAKE_FAILURE": "the broker expects a client certificate, or shares no TLS cipher with the client",
}


def tls_context(properties: Mapping[str, str]) -> ssl.SSLContext:
    """Build a context from `ClientProperties`. It reads files. Raises `ConfigError` if one is unusable."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    is_verified = properties.get("enable.ssl.certificate.verification") != "false"
    context.check_hostname = is_verified and properties.get("ssl.endpoint.identification.algorithm", "https") == "https"
    context.verify_mode = ssl.CERT_REQUIRED if is_verified else ssl.CERT_NONE
    location, pem = properties.get("ssl.ca.location"), properties.get("ssl.ca.pem")
    source = "the system's authorities"
    try:
        if location == "probe" or not (location or pem):  # `probe` is librdkafka's name for the system's authorities
            context.load_default_certs()
        elif location:
            source = f"ssl.ca.location {location}"
            context.load_verify_locations(*((None, location) if Path(location).is_dir() else (location, None)))
        if pem:
            source = "ssl.ca.pem"
            context.load_verify_locations(cadata=_certificates(pem))
        if certificate := properties.get("ssl.certificate.location"):
            key = properties.get("ssl.key.location") or certificate
            source = f"ssl.certificate.location {certificate} with the key in {key}"
            # Without a password, OpenSSL would prompt on the terminal.
            context.load_cert_chain(certificate, key, properties.get("ssl.key.password", ""))
    except OSError as error:
        reason = error.strerror
        if isinstance(error, ssl.SSLError):
            reason = _words(error) or "it is not valid PEM, or the password is wrong"
        hint = "Use readable PEM files. A key must match its certificate; if it is encrypted, set ssl.key.password."
        raise ConfigError(f"cannot load {source}: {reason}", hint=hint) from error
    return context


def tls_rejection(address: Address, error: BaseException | None) -> AuthenticationError | None:
    """Explain an error that a retry would repeat. Return None for any other, such as a lost connection."""
    if isinstance(error, ssl.SSLCertVerificationError):
        problem, hint = _BROKER_CERTIFICATE.get(error.verify_code, ("is not trusted", _AUTHORITY[1]))
        problem = problem.format(host=address.host)
        return AuthenticationError(f"{address}: the broker's certificate {problem} ({error.verify_message})", hint=hint)
    if isinstance(error, ssl.SSLError):
        alert = (getattr(error, "reason", None) or "").partition("_ALERT_")[2]
        if alert in _ALERTS:
            hint = "Set ssl.certificate.location and ssl.key.location to a current certificate that the broker trusts."
            return AuthenticationError(f"{address}: {_ALERTS[alert]}", hint=hint)
        if alert == "PROTOCOL_VERSION":
            return AuthenticationError(f"{address}: the broker does not support TLS 1.2 or later")
    return None


def _words(error: ssl.SSLError) -> str:
    return (getattr(error, "reason", None) or "").lower().replace("_", " ")


def _certificates(pem: str) -> str:
    """Return only the certificates, with the line breaks that a properties file drops."""
    bodies = re.findall(r"-----BEGIN CERTIFICATE-----([A-Za-z0-9+/=\s]*)", pem, re.ASCII)
    return "\n".join(f"{ssl.PEM_HEADER}\n{''.join(body.split())}\n{ssl.PEM_FOOTER}" for body in bodies) or "none"
