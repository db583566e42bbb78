"""The data files of a table in any format, and the interface that each format implements."""
