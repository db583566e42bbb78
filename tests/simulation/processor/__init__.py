"""A seeded search of `Processor` and of transaction blocks, through the public API.

librdkafka has threads and clocks of its own, so this search cannot use virtual time. Its workers are real processes. A
seed fixes the settings, the orders and the faults, but not their timing, so a replay can pass where the search failed.

Start with `workload.py`, which runs one seed. `faults.py` has the disturbances, and `checker.py` has the promises.
"""
