"""The event journal store contract, run on the memory and SQLite stores. The servers are in tests/peers.

The pointer cases cover kafka-journal #464: pointers are looked up by topic and partition.
"""

import pytest

pytest.register_assert_rewrite("exactlog.testing.journal_store_contract")

from exactlog.testing.journal_store_contract import JournalStoreContract  # noqa: E402  must follow register_assert_rewrite
from tests.support.opened_stores import open_memory, sqlite_opener  # noqa: E402


class TestMemoryJournalStore(JournalStoreContract):
    @pytest.fixture
    def open_store(self):
        return open_memory


class TestSqliteJournalStore(JournalStoreContract):
    @pytest.fixture
    def open_store(self, tmp_path):
        return sqlite_opener(tmp_path)
