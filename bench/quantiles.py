"""Quantiles that work with as few as one sample."""

import statistics


def last_quantile(times: list[float], *, n: int) -> float:
    """Return the highest n-quantile, such as P99 for n=100. With one sample, return that sample.

    Raises:
        StatisticsError: there are no samples.
    """
    return statistics.quantiles(times * 2 if len(times) == 1 else times, n=n, method="inclusive")[-1]
