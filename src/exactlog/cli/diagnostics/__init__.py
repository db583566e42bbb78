"""The checks of `exactlog doctor`."""
