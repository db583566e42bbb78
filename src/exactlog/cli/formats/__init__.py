"""Input and output of the command line: lines, records, durations, tables and JSON."""
