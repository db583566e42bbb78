"""`run(refill=True)`, which writes the rows that a restored database lacks."""
