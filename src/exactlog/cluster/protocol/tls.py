"""Mutual TLS for links between members and for requests to etcd."""

import ssl
from typing import NoReturn

from msgspec import Struct

from exactlog.core.model.errors import ConfigError


class ClusterTls(Struct, frozen=True):
    """The PEM files of one member or operator.

    They are read again for each connection, so a renewed certificate needs no restart. The holder of any certificate
    that `ca` has signed counts as a member.
    """

    ca: str
    cert: str
    key: str

    def context(self, *, is_server: bool) -> ssl.SSLContext:
        """Return a context that presents the certificate and requires one from the peer.

        Raises:
            OSError: a file is missing or invalid. The message names it.
        """
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.verify_mode = ssl.CERT_REQUIRED
        try:
            context.load_verify_locations(self.ca)
        except OSError as error:
            raise OSError(f"cannot load the authorities from {self.ca}: {error}") from error
        try:
            context.load_cert_chain(self.cert, self.key, password=_reject_encrypted_key)
        except OSError as error:
            raise OSError(f"cannot load the certificate {self.cert} with the key {self.key}: {error}") from error
        return context


def load_cluster_tls(ca: str | None, cert: str | None, key: str | None, *, names: str) -> ClusterTls | None:
    """Check the three files. Return None if none is given.

    Args:
        names: the options or keys that the paths came from, for error messages.

    Raises:
        ConfigError: only some are given, or one cannot be loaded.
    """
    if not (ca or cert or key):
        return None
    if not (ca and cert and key):
        raise ConfigError(f"mutual TLS needs all of {names}")
    tls = ClusterTls(ca, cert, key)
    try:
        tls.context(is_server=False)
    except OSError as error:
        raise ConfigError(str(error), hint=f"Check {names}. They are PEM files.") from error
    return tls


def _reject_encrypted_key() -> NoReturn:
    """Keep OpenSSL from asking for a password on the terminal."""
    raise OSError("the key is encrypted")
