"""The event loop of a broker or a blocking library: uvloop if it is installed, else asyncio's default."""

import asyncio


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Create an event loop without starting it or making it current."""
    try:
        import uvloop  # noqa: PLC0415  optional, and slow to import
    except ImportError:
        return asyncio.new_event_loop()
    loop: asyncio.AbstractEventLoop = uvloop.new_event_loop()
    return loop
