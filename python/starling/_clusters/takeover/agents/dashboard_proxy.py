"""Serves Starling's dashboard under `starling/` of Dask's, which platforms make reachable. It needs its token."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any, Final

from tornado.web import Application, HTTPError, RequestHandler

from starling._clusters.takeover.agents.comms import TUNNELS_MAX, first_of

_FORWARDED_HEADERS: Final = (
    *("Accept", "Accept-Encoding", "Authorization", "Content-Type", "Cookie", "Host"),
    *("If-None-Match", "Last-Event-ID", "Sec-Fetch-Site"),
)


class _Proxy(RequestHandler):  # type: ignore[misc]
    def initialize(self, port: Callable[[], int | None], places: asyncio.Semaphore) -> None:
        self._port, self._places = port, places

    async def get(self) -> None:
        if self._places.locked():
            raise HTTPError(503)
        async with self._places:
            await self._forward()

    post = head = get

    async def _forward(self) -> None:
        request = self.request
        try:
            if (port := self._port()) is None:
                raise ConnectionRefusedError
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
        except OSError:
            raise HTTPError(503) from None
        lines = [f"{request.method} /{str(request.uri).partition('/starling/')[2]} HTTP/1.1"]
        lines += [f"{name}: {request.headers[name]}" for name in _FORWARDED_HEADERS if name in request.headers]
        lines += [f"X-Forwarded-For: {request.remote_ip}", f"Content-Length: {len(request.body)}", "Connection: close"]
        writer.write("\r\n".join([*lines, "", ""]).encode("latin-1") + request.body)
        # The response may be an endless stream of events, and is copied as it is.
        browser = self.detach()

        async def copy() -> None:
            while data := await reader.read(1 << 16):
                await browser.write(data)

        async def wait_for_close() -> None:
            while True:
                await browser.read_bytes(1 << 10, partial=True)

        with contextlib.closing(browser), contextlib.closing(writer), contextlib.suppress(OSError):
            await first_of(copy(), wait_for_close())


def mount(scheduler: Any, port: Callable[[], int | None]) -> Callable[[], None]:
    """Adds the route, and returns the function that removes it."""
    application = Application([(r".*?/starling/.*", _Proxy, {"port": port, "places": asyncio.Semaphore(TUNNELS_MAX)})])
    scheduler.http_application.applications.insert(0, application)
    return lambda: scheduler.http_application.applications.remove(application)
