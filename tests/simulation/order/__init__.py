"""Checks the order and the progress of a `Processor` with several topics, behind a backlog.

A seed writes the backlog with committed, aborted and open transactions. Workers in threads then handle it, with failing
calls, database outages and rebalances. The merge has so little memory that partitions keep pausing. It runs in real
time, so a seed fixes the faults but not their timing.
"""
