"""Pure logic, without I/O, clocks, randomness or an event loop. The time is passed in as `now_ms`."""
