"""Dividing a micro-batch's limit among partitions."""

from hypothesis import given
from hypothesis import strategies as st

from exactlog.pipeline.read.admission import admit, connector_quotas, quotas
from exactlog.pipeline.read.source import Slice

AMOUNTS = st.lists(st.integers(0, 50), max_size=8)


def test_everything_is_admitted_below_the_limit():
    assert quotas([3, 0, 4], 7) == [3, 0, 4]
    assert quotas([], 7) == []


def test_limit_is_divided_by_backlog():
    assert quotas([3600, 1200, 0], 800) == [600, 200, 0]


def test_connector_quotas_round_down_but_not_to_zero():
    assert connector_quotas([1000, 500, 1, 0], 10) == [6, 3, 1, 0]
    assert connector_quotas([3, 0], 10) == [3, 0]
    assert connector_quotas([0], 10) == [0]


def test_zero_limit_admits_nothing():
    assert quotas([2, 3], 0) == [0, 0]


@given(AMOUNTS, st.integers(0, 300), st.integers(0, 20))
def test_shares_sum_to_the_limit_or_the_backlog(waiting, limit, turn):
    shares = quotas(waiting, limit, turn=turn)
    assert sum(shares) == min(limit, sum(waiting))
    assert all(0 <= share <= amount for share, amount in zip(shares, waiting, strict=True))


@given(AMOUNTS, st.integers(0, 300), st.integers(0, 20))
def test_quota_is_within_one_of_its_exact_share(waiting, limit, turn):
    fraction = min(1, limit / max(1, sum(waiting)))
    shares = quotas(waiting, limit, turn=turn)
    assert all(abs(share - amount * fraction) < 1 for share, amount in zip(shares, waiting, strict=True))


def test_quota_below_one_is_granted_in_its_share_of_the_batches():
    granted = [quotas([500, 10, 490], 10, turn=turn)[1] for turn in range(100)]
    assert sum(granted) == 10


def test_byte_limit_advances_all_partitions_by_one_fraction_whatever_their_record_sizes():
    def size(piece):
        return (piece.end_offset - piece.start_offset) * (10, 70)[piece.partition]

    assert admit([Slice("t", 0, 0, 3000), Slice("t", 1, 0, 1000)], size, bytes_max=10_000) == [300, 100]


@given(st.lists(st.integers(0, 40), min_size=1, max_size=6), st.integers(1, 30))
def test_successive_batches_admit_everything_once(waiting, limit):
    left, batches = list(waiting), []
    while any(left):
        shares = quotas(left, limit, turn=len(batches))
        batches.append(sum(shares))
        left = [amount - share for amount, share in zip(left, shares, strict=True)]
    assert sum(batches) == sum(waiting)
    assert all(taken == limit for taken in batches[:-1])


class Batches:
    """Partitions as lists of batches, each given as (offset count, bytes)."""

    def __init__(self, partitions):
        self.partitions = partitions
        self.asked = 0

    def pieces(self, ends):
        """Return the slice of each partition that follows its offset in `ends`."""
        whole = [sum(count for count, _ in batches) for batches in self.partitions]
        return [Slice("t", number, start, end) for number, (start, end) in enumerate(zip(ends, whole, strict=True))]

    def _spans(self, piece):
        start = 0
        for count, size in self.partitions[piece.partition]:
            yield start, start + count, size
            start += count

    def size(self, piece):
        self.asked += 1
        return sum(
            size for start, end, size in self._spans(piece) if start < piece.end_offset and piece.start_offset < end
        )

    @property
    def largest(self):
        return max((size for batches in self.partitions for _, size in batches), default=0)


LOGS = st.lists(st.lists(st.tuples(st.integers(1, 6), st.integers(1, 100)), max_size=8), min_size=1, max_size=4).map(
    Batches
)
LIMITS = st.none() | st.integers(1, 250)


@given(LOGS, LIMITS, LIMITS)
def test_successive_batches_respect_both_limits_and_reach_the_end(log, rows_max, bytes_max):
    ends, turn = [0] * len(log.partitions), 0
    whole = [piece.end_offset for piece in log.pieces(ends)]
    while ends != whole:
        pieces = log.pieces(ends)
        admitted = admit(pieces, log.size, rows_max=rows_max, bytes_max=bytes_max, turn=turn)
        taken = [
            Slice("t", piece.partition, piece.start_offset, end) for piece, end in zip(pieces, admitted, strict=True)
        ]
        assert all(piece.start_offset <= end <= piece.end_offset for piece, end in zip(pieces, admitted, strict=True))
        assert admitted != ends
        assert rows_max is None or sum(each.end_offset - each.start_offset for each in taken) <= rows_max
        size = sum(log.size(each) for each in taken if each.start_offset < each.end_offset)
        assert bytes_max is None or size <= bytes_max + log.largest
        ends, turn = admitted, turn + 1


@given(LOGS)
def test_no_limit_admits_everything_without_size_lookups(log):
    pieces = log.pieces([0] * len(log.partitions))
    assert admit(pieces, log.size) == [piece.end_offset for piece in pieces]
    assert log.asked == 0


def test_partition_with_oversized_records_is_not_starved():
    log = Batches([[(1, 1_000)] * 10, [(1, 1)] * 100])
    ends, turn = [0, 0], 0
    while ends != [10, 100]:
        ends, turn = admit(log.pieces(ends), log.size, bytes_max=50, turn=turn), turn + 1
        assert ends[0] >= ends[1] // 10 - 1
