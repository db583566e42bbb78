"""The log lines of the command line and of the broker that it runs."""

import logging
import sys

from exactlog.cli.formats.output import escape_controls


class EscapingFormatter(logging.Formatter):
    """Escapes control characters, because messages contain names that clients chose."""

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802  the base class's name
        """Format the message on one line, so that a name cannot forge another."""
        return escape_controls(super().formatMessage(record))

    def format(self, record: logging.LogRecord) -> str:
        """Format the message and its traceback, which keeps its lines."""
        return escape_controls(super().format(record), keeps_lines=True)


def log_to_stderr(verbosity: int, *, is_quiet: bool = False) -> None:
    """Configure the root logger, unless it already has a handler."""
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(EscapingFormatter("%(asctime)s %(levelname)s %(name)s: %(message)s"))
    levels = (logging.ERROR if is_quiet else logging.WARNING, logging.INFO, logging.DEBUG)
    logging.basicConfig(level=levels[min(verbosity, 2)], handlers=[handler])
