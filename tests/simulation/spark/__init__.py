"""A search for a fault after which a Spark job loses or doubles rows. It uses real executor processes, in real time.

A seed chooses a job, its input, a fault and the moment of that fault (`plan.py`). Each task stops at a few points and
reports to the search (`daemon.py`), which strikes while the task waits (`faults.py`). The moment therefore does not
depend on the machine's speed. The other executor keeps running, so a replay can still differ.

Every row has a unique id (`sources.py`). A job that succeeds must leave each id once. One that fails must name a true
cause, and its next run must leave each id once (`workload.py`, `causes.py`).

All seeds share one application (`cluster.py`), because starting it costs more than several seeds.
"""
