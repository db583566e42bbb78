"""Reports when the certificates of a broker and of their authorities expire."""

import logging
import math
from functools import partial
from typing import Final

from msgspec import Struct

from exactlog.broker.timers import Timers
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.model.clock import Clock
from exactlog.core.model.metrics import Registry
from exactlog.node.listeners import uses_tls

_logger = logging.getLogger(__name__)

_WARNING_DAYS: Final = 14
_DAY_S: Final = 86_400
_LISTENERS_SETTING: Final = "ssl.certificate.location"


class CertificateFile(Struct, frozen=True):
    """A PEM file that a setting names. `peers` are those who cannot connect once it has expired."""

    setting: str
    path: str
    peers: str
    has_authorities: bool = False

    def expiry_s(self, clock: Clock) -> float:
        """Return when the file's next certificate expires, or NaN while the file is unusable."""
        from exactlog.network.tls import certificate_expiries_s  # noqa: PLC0415  a broker without TLS starts faster

        times_s = certificate_expiries_s(self.path)
        if self.has_authorities:  # A bundle often keeps authorities that expired long ago, and works without them.
            long_ago_s = clock.now_ms() / 1000 - _WARNING_DAYS * _DAY_S
            times_s = [each for each in times_s if each > long_ago_s] or times_s
        return min(times_s, default=math.nan)

    def warning(self, clock: Clock) -> str | None:
        """Describe the expiry if it is near or past."""
        days = (self.expiry_s(clock) - clock.now_ms() / 1000) / _DAY_S
        if math.isnan(days) or days >= _WARNING_DAYS:
            return None
        state = f"has expired, so {self.peers} cannot connect" if days < 0 else f"expires in {days:.1f} days"
        return f"the TLS certificate {self.path} ({self.setting}) {state}"


def certificate_files(config: BrokerConfig) -> list[CertificateFile]:
    """List the files that this configuration uses."""
    files = []
    if uses_tls(config):
        files.append(CertificateFile(_LISTENERS_SETTING, config.ssl_certificate_location, "clients"))
        if config.ssl_client_auth != "none":
            files.append(CertificateFile("ssl.ca.location", config.ssl_ca_location, "clients", has_authorities=True))
    if config.cluster_tls_cert:
        files.append(CertificateFile("cluster.tls.cert", config.cluster_tls_cert, "members"))
        files.append(CertificateFile("cluster.tls.ca", config.cluster_tls_ca, "members", has_authorities=True))
    return files


def watch_certificate_expiry(config: BrokerConfig, metrics: Registry, timers: Timers, clock: Clock) -> None:
    """Export each file's expiry time, and warn daily while that time is near or past."""
    for file in certificate_files(config):
        metrics.gauge(
            "exactlog_tls_certificate_expiry_timestamp_seconds",
            "When a TLS certificate, or one in its chain, expires. The listeners' certificate has no label.",
            {} if file.setting == _LISTENERS_SETTING else {"setting": file.setting},
            read=partial(file.expiry_s, clock),
        )
        _warn_daily(file, timers, clock)


def _warn_daily(file: CertificateFile, timers: Timers, clock: Clock) -> None:
    timers.set(file, _DAY_S * 1000, partial(_warn_daily, file, timers, clock))
    if warning := file.warning(clock):
        _logger.warning("%s; replace the file", warning)
