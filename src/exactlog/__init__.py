"""exactlog: a Kafka-protocol-compatible, exactly-once event log whose storage is an ACID table."""

from exactlog.compiled import install_finder
from exactlog.core.model.errors import ExactlogError

install_finder()

__version__ = "3.0.0"

__all__ = ["ExactlogError", "__version__"]
