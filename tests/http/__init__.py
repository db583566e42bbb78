"""Tests of the HTTP API, metrics and console, through real sockets."""
