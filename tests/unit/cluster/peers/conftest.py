"""Run these tests on uvloop, as in production, because its transports differ from asyncio's."""

import uvloop


def pytest_asyncio_loop_factories():
    return {"uvloop": uvloop.new_event_loop}
