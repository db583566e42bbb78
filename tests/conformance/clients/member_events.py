"""The events that a group member prints as JSON lines. The Java and Go programs use the same format."""

import base64
import json
import sys
import threading

from tests.conformance.clients.client_interface import Membership


def say(what, told):
    """Print one event."""
    sys.stdout.write(json.dumps({what: told}) + "\n")
    sys.stdout.flush()


def say_records(records):
    """Print the topic, partition, offset and value of each consumed record."""
    say(
        "records",
        [[topic, partition, offset, base64.b64encode(value).decode()] for topic, partition, offset, value in records],
    )


def membership(arguments):
    """Parse the last argument as a `Membership`."""
    return Membership(**json.loads(arguments[-1]))


class Wanted:
    """A flag that is true until standard input closes."""

    def __init__(self):
        self._is_over = threading.Event()
        threading.Thread(target=self._wait, daemon=True).start()

    def _wait(self):
        sys.stdin.read()
        self._is_over.set()

    def __bool__(self):
        return not self._is_over.is_set()

    def wait(self):
        """Block until standard input closes."""
        self._is_over.wait()
