"""A seeded search for lost, doubled or outdated rows in exports. Each seed runs `backlogs` and then `workload`.

It runs the real broker, exports and table libraries in one process and in real time. Spark's tasks run there too, so it
needs no JVM. A seed fixes the records and the faults. File names and clocks differ, so a replay can differ too.
"""
