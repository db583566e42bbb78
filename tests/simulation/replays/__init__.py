"""Checks the totals and the progress of a billing service whose group reads its input again.

Two workers in threads read live input from two topics, with retries, letters and timeouts. A seed rewinds or deletes
their group, redrives its letters, rebalances it and hangs a worker. At each assignment, a partition may be unavailable
or the database locked. It runs in real time, so a seed fixes the faults but not their timing.
"""
