"""The directory that `session` adds to the PYTHONPATH of Python workers. It must hold only `sitecustomize`."""
