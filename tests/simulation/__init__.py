"""A seeded search for the order of events in which a library is wrong. docs/contributors/tests.md says how to run it.

A workload is a module with `async def run(world)`. It takes every choice from the `World`, and reports each broken
promise with `world.check`. The real broker, clients and stores run in one thread on virtual time, so a seed always
takes the same steps. Any change of the code shifts those steps, so a fix needs an ordinary test that forces its order.

`processor/`, `order/`, `proxy/`, `exports/` and `spark/` run in real time instead, and describe themselves.
"""
