"""Quantiles of small and large samples."""

from bench.quantiles import last_quantile


def test_percentile_of_a_single_sample_is_that_sample():
    assert last_quantile([3.0], n=100) == 3.0


def test_percentile_of_many_samples_is_near_the_largest():
    assert last_quantile([float(n) for n in range(101)], n=100) == 99.0
