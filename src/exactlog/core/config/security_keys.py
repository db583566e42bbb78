"""The broker's configuration keys for listeners, TLS, SASL and ACLs."""

from typing import Final

from exactlog.core.config.definition import Between, ConfigKey, ConfigType, OneOf
from exactlog.core.config.listeners import SecurityProtocol

SASL_MECHANISMS: Final = ("SCRAM-SHA-512", "SCRAM-SHA-256", "PLAIN")

SECURITY_KEYS: Final = (
    ConfigKey(
        name="listeners",
        type=ConfigType.LIST,
        default=(),
        documentation="The addresses to listen on, as NAME://HOST:PORT. NAME is PLAINTEXT, SSL, SASL_PLAINTEXT, "
        "SASL_SSL or a name from listener.security.protocol.map. If set, "
        "`port` is ignored, and `host` only fills in an empty HOST.",
        acts=True,
    ),
    ConfigKey(
        name="advertised.listeners",
        type=ConfigType.LIST,
        default=(),
        documentation="The address that the clients of each listener should connect to, as NAME://HOST:PORT. A "
        "listener that is not named advertises its listening address.",
        acts=True,
    ),
    ConfigKey(
        name="listener.security.protocol.map",
        type=ConfigType.LIST,
        default=(),
        documentation="The security protocol of each listener that is not named after one, as NAME:PROTOCOL.",
        acts=True,
    ),
    ConfigKey(
        name="controller.listener.names",
        type=ConfigType.LIST,
        default=("CONTROLLER",),
        documentation="The listeners that Kafka's controllers would use. They are not opened.",
        acts=True,
    ),
    ConfigKey(
        name="http.security.protocol",
        type=ConfigType.STRING,
        default="auto",
        valid=OneOf(("auto", *(protocol.value for protocol in SecurityProtocol))),
        documentation="The protection of HTTP. `auto`: TLS if any listener uses TLS, and passwords if any uses SASL.",
        acts=True,
    ),
    ConfigKey(
        name="ssl.certificate.location",
        type=ConfigType.STRING,
        default="",
        documentation="The PEM file with the broker's certificate chain. It is reloaded when it changes.",
        acts=True,
    ),
    ConfigKey(
        name="ssl.key.location",
        type=ConfigType.STRING,
        default="",
        documentation="The PEM file with the broker's private key. If empty, the certificate file must contain it.",
        acts=True,
    ),
    ConfigKey(
        name="ssl.key.password",
        type=ConfigType.PASSWORD,
        default="",
        documentation="The password of the private key, if it is encrypted.",
        acts=True,
    ),
    ConfigKey(
        name="ssl.ca.location",
        type=ConfigType.STRING,
        default="",
        documentation="The PEM file with the authorities that sign client certificates.",
        acts=True,
    ),
    ConfigKey(
        name="ssl.client.auth",
        type=ConfigType.STRING,
        default="none",
        valid=OneOf(("none", "requested", "required")),
        documentation="Whether SSL listeners ask for a client certificate. As in Kafka, SASL_SSL listeners never do.",
        acts=True,
    ),
    ConfigKey(
        name="sasl.enabled.mechanisms",
        type=ConfigType.LIST,
        default=SASL_MECHANISMS,
        valid=OneOf(SASL_MECHANISMS),
        documentation="The mechanisms that SASL listeners accept.",
        acts=True,
    ),
    ConfigKey(
        name="sasl.server.max.receive.size",
        type=ConfigType.INT,
        default=16_384,
        valid=Between(1_024),
        documentation="The maximum size of a request before authentication.",
        acts=True,
    ),
    ConfigKey(
        name="connection.authentication.timeout.ms",
        type=ConfigType.INT,
        default=15_000,
        valid=Between(1),
        documentation="Close a connection that has not finished its TLS handshake and SASL exchange in this time.",
        acts=True,
    ),
    ConfigKey(
        name="connection.failed.authentication.delay.ms",
        type=ConfigType.INT,
        default=100,
        valid=Between(0),
        documentation="The delay before a failed authentication is reported to the client.",
        acts=True,
    ),
    ConfigKey(
        name="acl.enabled",
        type=ConfigType.BOOLEAN,
        default=False,
        documentation="Check every request against the stored ACLs.",
        acts=True,
    ),
    ConfigKey(
        name="super.users",
        type=ConfigType.STRING,
        default="",
        documentation="The principals that may do everything, separated by semicolons: `User:admin;User:CN=ops`.",
        acts=True,
    ),
    ConfigKey(
        name="allow.everyone.if.no.acl.found",
        type=ConfigType.BOOLEAN,
        default=False,
        documentation="Allow every operation on a resource that no ACL matches.",
        acts=True,
    ),
    ConfigKey(
        name="audit.log.file",
        type=ConfigType.STRING,
        default="",
        documentation="The file to which logins, denials and administrative changes are appended as JSON lines.",
        acts=True,
    ),
)
