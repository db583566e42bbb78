"""Streaming readers for text as people save it: any usual encoding and line end, JSON and CSV."""
