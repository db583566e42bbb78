"""Lets one relay at a time change the outbox's tables.

Each transaction of a relay ends by replacing the stored state, if that is still the text that this relay wrote last.
So it fails after a takeover, and also after a failover to a replica that lacks the relay's previous transaction. The
lease's time decides only when a standby takes over. A wrong clock cannot make two relays publish a row.

The state is locked last, because PostgreSQL cannot end a transaction whose frozen client has stopped reading a large
result. Nothing uses the state of a session, so a pooler may be in between.
"""
# ruff: noqa: S608  only constants and numbers are formatted into the statements

from collections.abc import Iterator
from contextlib import contextmanager
from time import monotonic
from typing import Any, Final
from uuid import uuid4

from msgspec.structs import replace

from exactlog.core.model.errors import ConfigError
from exactlog.eos.outbox.outbox_format import FORMAT, STATE, RelayState, decode, encode
from exactlog.eos.outbox.tables import OutboxTables
from exactlog.eos.runtime.interruptions import RestartNeededError

_SETTINGS: Final = """,
    set_config('idle_in_transaction_session_timeout', '{lease_ms}', true),
    set_config('enable_seqscan', 'off', true), set_config('enable_sort', 'off', true), set_config('jit', 'off', true),
    CASE current_setting('synchronous_commit') WHEN 'off' THEN set_config('synchronous_commit', 'on', true) END"""
"""A synchronous commit also makes the rows durable that it has read, so no crash undoes a published row."""


class Lease:
    """One relay's claim on the outbox. Its transactions raise `RestartNeededError` if it has lost the lease.

    Attributes:
        state: the state as this relay last read or wrote it.
    """

    def __init__(self, tables: OutboxTables, *, name: str, takeover_s: float) -> None:
        self.state = RelayState(FORMAT, name, token=uuid4().hex, offset=-1)
        self._tables = tables
        self._name = name
        self._owner = uuid4().hex
        self._lease_ms = round(takeover_s * 1000)
        self._stored: str | None = None
        self._renewed_at = 0.0

    @property
    def is_mine(self) -> bool:
        return self.state.owner == self._owner

    @property
    def is_renewal_due(self) -> bool:
        return monotonic() - self._renewed_at >= self._lease_ms / 3_000

    def try_to_take(self, *, may_rename: bool) -> bool:
        """Take the lease unless another relay holds it. A standby only reads."""
        now_ms = self._read()
        if self.state.name != self._name and not may_rename:
            raise ConfigError(
                f"the outbox in {self._tables.db.label} has the name {self.state.name}, not {self._name}",
                hint="A schema has one outbox. To rename it, stop its relays, and run one once with accept_loss=True.",
            )
        if not self.is_mine and abs(now_ms - self.state.renewed_ms) < self.state.lease_ms:  # the clock may go back
            return False
        self.renew()
        return True

    def renew(self, **changes: Any) -> None:  # noqa: ANN401  fields of the state
        with self.transaction(**changes):
            pass

    def release(self) -> None:
        """Let a standby take over immediately."""
        self._read()
        if self.is_mine:
            self.renew(lease_ms=0)

    @contextmanager
    def transaction(self, **changes: Any) -> Iterator[None]:  # noqa: ANN401  fields of the state
        """Run a transaction that commits only with a renewed lease, and with these changes to the state."""
        tables, began = self._tables, monotonic()
        with tables.db.transaction(None):
            settings = _SETTINGS.format(lease_ms=self._lease_ms) if tables.is_postgres else ""
            [(now_ms, *_)] = tables.query(f"SELECT {tables.now_ms}{settings}")
            yield
            renewal = {"owner": self._owner, "renewed_ms": now_ms, "lease_ms": self._lease_ms}
            state = replace(self.state, **renewal | changes)
            text = encode(state)
            if self._stored is None:
                written = tables.db.execute(f"INSERT INTO {STATE} VALUES (1, ?) ON CONFLICT DO NOTHING", [text])
            else:
                swap = f"UPDATE {STATE} SET value = ? WHERE id = 1 AND value = ?"
                written = tables.db.execute(swap, [text, self._stored])
            if not written.rowcount:
                raise RestartNeededError("another relay has taken the lease, or the database went back")
        self.state, self._stored, self._renewed_at = state, text, began

    def _read(self) -> int:
        """Load the state, and return the database's time."""
        tables = self._tables
        [(now_ms, stored)] = tables.query(f"SELECT {tables.now_ms}, (SELECT value FROM {STATE} WHERE id = 1)")
        if stored is None:
            self.state = RelayState(FORMAT, self._name, token=uuid4().hex, offset=-1)
        else:
            self.state = decode(RelayState, stored, where=f"the table {STATE}")
        self._stored = stored
        return int(now_ms)
