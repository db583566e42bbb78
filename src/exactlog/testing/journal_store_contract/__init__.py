"""The tests that every event journal store must pass. Run them against your own store.

Subclass `JournalStoreContract` under a name that pytest collects, and override the `open_store` fixture. The tests are
coroutines, so pytest-asyncio must be in `auto` mode.

    class TestMyStore(JournalStoreContract):
        @pytest.fixture
        def open_store(self):
            return open_my_store  # a `StoreOpener`

The cases check the behavior that `exactlog.journal.store_ports` specifies.
"""

from exactlog.testing.journal_store_contract.action_cases import ActionCases
from exactlog.testing.journal_store_contract.expiry_cases import ExpiryCases
from exactlog.testing.journal_store_contract.incarnation_cases import IncarnationCases
from exactlog.testing.journal_store_contract.opened_store import OpenedStore, StoreOpener
from exactlog.testing.journal_store_contract.pointer_cases import PointerCases
from exactlog.testing.journal_store_contract.read_cases import ReadCases
from exactlog.testing.journal_store_contract.repetition_cases import RepetitionCases
from exactlog.testing.journal_store_contract.retirement_cases import RetirementCases
from exactlog.testing.journal_store_contract.snapshot_cases import SnapshotCases
from exactlog.testing.journal_store_contract.storage_cases import StorageCases

__all__ = ["JournalStoreContract", "OpenedStore", "StoreOpener"]


class JournalStoreContract(
    ActionCases,
    StorageCases,
    RepetitionCases,
    IncarnationCases,
    ReadCases,
    ExpiryCases,
    PointerCases,
    SnapshotCases,
    RetirementCases,
):
    """All contract tests, each run with several segment sizes."""
