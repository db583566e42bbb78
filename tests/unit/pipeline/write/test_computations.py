"""The stamps that show whether the writers of a batch have read one computation, without Spark."""

import pyarrow as pa
import pyarrow.compute as pc
import pytest

from exactlog.pipeline.errors import ExecutorLostError
from exactlog.pipeline.write.computations import OWNER, Stamps, require_one_computation, stamped


def computed(*tasks):
    """Return the output of tasks that each have some numbers, in one batch for each. Odd numbers go to owner 1."""
    output = []
    for task, numbers in enumerate(tasks):
        batches = [pa.record_batch({OWNER: pa.array([number % 2], pa.int32()), "n": [number]}) for number in numbers]
        output += stamped(batches, task=task, owner_count=2)
    return output


def read(output, *owners):
    """Return the numbers and the digests of a writer."""
    stamps = Stamps()
    rows = [stamps.take_from(batch.filter(pc.field(OWNER) == owner)) for batch in output for owner in owners]
    return sorted(number for batch in rows for number in batch["n"].to_pylist()), stamps.digests()


def test_equal_computations_pass_in_any_order_of_arrival():
    even, first = read(computed([1, 2], [], [4]), 0)
    odd, second = read(reversed(computed([1, 2], [], [4])), 1)

    require_one_computation([first, second], owner_count=2)
    assert (even, odd) == ([2, 4], [1])


@pytest.mark.parametrize(
    ("first", "second"),
    [([[1, 4]], [[2, 4]]), ([[], []], [[], [1, 2]]), ([[1], [2]], [[2], [1]])],
    ids=["an early batch differs", "one is empty", "tasks swap their rows"],
)
def test_different_computations_are_rejected(first, second):
    reports = [read(computed(*first), 0)[1], read(computed(*second), 1)[1]]

    with pytest.raises(ExecutorLostError):
        require_one_computation(reports, owner_count=2)


def test_writer_may_get_several_owners_and_its_report_does_not_grow_with_the_tasks():
    _, digests = read(computed(*([number] for number in range(20))), 0, 1)

    require_one_computation([digests, Stamps().digests()], owner_count=2)
    assert [len(digest) for digest in digests.values()] == [32, 32]
