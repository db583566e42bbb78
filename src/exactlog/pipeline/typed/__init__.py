"""Converts between JSON values and typed columns, a whole Arrow array at a time. It needs no JVM."""
