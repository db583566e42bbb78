"""The object stores of Amazon, Azure and Google, for backups, exports and `load`. See docs/reference/s3.md.

Three libraries talk to them: obstore, Arrow and delta-rs. Each reads other variables, so the settings are resolved here
and passed to them. Only the identity of a machine is left to the libraries, because it differs among workers.
"""
