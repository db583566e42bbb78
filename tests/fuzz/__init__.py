"""Fuzz targets for the parsers of this project."""
