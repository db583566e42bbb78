"""`exactlog demo`: two workers bill the same orders while they are being killed.

Start with `workers.py`, which has the code that an application would have. `scenario.py` sends the orders and decides
when to kill, `broker.py` does the killing, `counts.py` reads the invoices back, and `screen.py` prints the result.
`make demo` also uses `child_program.py` and `counts.compare`.
"""
