"""Converts metrics to the types of prometheus-client."""

from collections.abc import Iterable

from prometheus_client.core import Metric

from exactlog.core.model.metrics import Histogram, Registry


class Scrape:
    """The samples of one scrape, as a prometheus-client collector."""

    def __init__(self) -> None:
        self._families: dict[str, Metric] = {}

    def collect(self) -> Iterable[Metric]:
        return self._families.values()

    def family(self, name: str, description: str, kind: str) -> Metric:
        if name not in self._families:
            self._families[name] = Metric(name.removesuffix("_total") if kind == "counter" else name, description, kind)
        return self._families[name]

    def gauge(self, name: str, description: str, value: float, **labels: str) -> None:
        self.family(name, description, "gauge").add_sample(name, labels, value)

    def counter(self, name: str, description: str, value: float, **labels: str) -> None:
        self.family(name, description, "counter").add_sample(name, labels, value)

    def add_registry(self, registry: Registry) -> None:
        for family, labels, instrument in registry.instruments():
            metric = self.family(family.name, family.description, family.kind.value)
            if isinstance(instrument, Histogram):
                for bound, count in zip(
                    (*map(str, instrument.bounds), "+Inf"), instrument.cumulative_counts(), strict=True
                ):
                    metric.add_sample(f"{family.name}_bucket", {**labels, "le": bound}, count)
                metric.add_sample(f"{family.name}_sum", labels, instrument.sum)
                metric.add_sample(f"{family.name}_count", labels, instrument.count)
                continue
            metric.add_sample(family.name, labels, instrument.value)
