"""The fuzz targets work without atheris: their seeds are valid, and mutated seeds raise no undocumented error."""

import random

import pytest

from tests.fuzz.targets import TARGETS


@pytest.mark.parametrize("target", TARGETS.values(), ids=TARGETS)
def test_target_accepts_its_seeds_and_survives_mutations(target):
    seeds, generator = list(target.seeds()), random.Random(1)
    assert [seed for seed in seeds if not target.run(seed)] == []
    assert not target.run(b"\xff")
    for seed in generator.choices(seeds, k=100):
        mutated = bytearray(seed)
        mutated[generator.randrange(len(seed))] = generator.randrange(256)
        target.run(bytes(mutated))


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        ("record-batch", b"value", b"other"),
        ("commit-journal", b"bytes", b"other"),
        ("delta-log", b'"topic":"a"', b'"topic":"b"'),
        ("cluster-link", b"a/b", b"a/c"),
    ],
)
def test_target_corrects_the_checksums_of_a_changed_seed(name, old, new):
    target = TARGETS[name]
    changed = [seed.replace(old, new) for seed in target.seeds() if old in seed]
    assert changed
    assert target.run(changed[0])
    assert name == "record-batch" or target.run(changed[-1])
