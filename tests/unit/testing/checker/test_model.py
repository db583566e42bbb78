"""The checker reports nothing for a correct model broker under any faults, and detects every mutation of it."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from exactlog.testing import check
from exactlog.testing.workload import Workload, run
from tests.unit.testing.model_broker import ModelBroker
from tests.unit.testing.model_mutations import AFTER_A_CRASH, MUTATIONS

ALLOWED_TO_MISS = {
    "a fenced epoch may write",  # a partition that knows the newer epoch still rejects the write
    "an abort after a commit succeeds",  # visible only if the response arrives
    "offsets hold before the commit",  # visible only if the transaction is aborted
    "replay forgets producers",  # visible only if a producer retries an earlier batch
    "replay loses an offset",  # visible only if the offset is read before the next commit
}
"""Mutations that sometimes have no visible effect."""


@pytest.fixture(scope="module")
def path(tmp_path_factory):
    return tmp_path_factory.mktemp("histories") / "history.jsonl"


@pytest.mark.slow
@given(
    seed=st.integers(0, 10**6),
    version=st.sampled_from([1, 2]),
    partitions=st.integers(1, 4),
    writers=st.integers(1, 4),
    copiers=st.integers(0, 2),
    lost=st.sampled_from([0, 0.05, 0.3]),
    patience=st.sampled_from([0, 0.5, 1]),
    crashes=st.integers(0, 3),
)
@settings(max_examples=30)
def test_correct_broker_gives_no_findings(  # noqa: PLR0917
    path, seed, version, partitions, writers, copiers, lost, patience, crashes
):
    workload = Workload(
        seed=seed,
        rounds=5,
        partition_count=partitions,
        transactional_writers=writers,
        copiers=copiers,
        lost_answers=lost,
        patience=patience,
        crashes=crashes,
    )
    run(workload, ModelBroker(transaction_version=version, seed=seed), path)

    report = check.history(path)
    assert report.is_clean, report


@pytest.mark.sample(3)
@pytest.mark.parametrize("mutation", MUTATIONS)
def test_mutated_broker_is_detected(mutation, path):
    caught = 0
    for seed in range(12):
        version = 1 + seed % 2
        broker = ModelBroker(transaction_version=version, seed=seed, mutation=mutation)
        workload = Workload(seed=seed, rounds=10, crashes=3 if mutation in AFTER_A_CRASH else 0, lost_answers=0.08)
        run(workload, broker, path)
        if not broker.has_mutated:
            continue
        kinds = set(map(str, check.history(path).kinds))
        if not kinds and mutation in ALLOWED_TO_MISS:
            continue
        assert kinds & MUTATIONS[mutation], f"seed {seed}: {kinds}"
        caught += 1
        if caught == 2:
            return
    assert caught, "the mutation was not detected, or never occurred"


def test_workload_is_deterministic_for_a_seed(path):
    def history_of(seed):
        run(Workload(seed=seed, crashes=1), ModelBroker(seed=5), path)
        return path.read_bytes()

    first = history_of(1)

    assert history_of(1) == first
    assert history_of(2) != first


def test_workload_covers_every_transaction_outcome(path):
    run(Workload(seed=3, rounds=40), ModelBroker(seed=3), path)

    text = path.read_text()
    for wanted in ("PRODUCER_FENCED", "INVALID_TXN_STATE", "INVALID_PRODUCER_EPOCH", '"is_commit":false', '"unknown"'):
        assert wanted in text, wanted
