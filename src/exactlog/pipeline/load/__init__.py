"""Loads files into a topic exactly once, in one process or in Spark's tasks.

Arrow splits the chunks in which each line is one ordinary row, and converts the usual numbers and times by columns. The
reader of `produce` and the rules for single cells take everything else, so they alone define the records and errors.
"""
