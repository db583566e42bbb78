"""Transactions of real clients, behind a proxy that loses, cuts, stalls and delays their requests."""
