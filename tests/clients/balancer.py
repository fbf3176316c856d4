"""Addresses that outlive any proxy, as a load balancer or a DNS name provides them."""

import asyncio
import contextlib
import threading

from harness import HOST

HEALTH_TIMEOUT = 5


class Balancer:
    """Forwards each connection to the next port of `targets` that accepts it.

    With `checks_health`, it avoids a port that does not answer, and closes the connections to it, like HAProxy with
    `on-marked-down shutdown-sessions`. Connections to a draining proxy stay open.
    """

    def __init__(self, port, targets, checks_health=False):
        self.port = port
        self.targets = targets
        self._checks_health = checks_health
        self._hung = set()
        self._connections = {}
        self._turn = 0
        self._closed = False
        threading.Thread(target=asyncio.run, args=(self._serve(),), daemon=True).start()

    def close(self):
        self._closed = True

    async def _serve(self):
        server = await asyncio.start_server(self._forward, HOST, self.port, backlog=1024)
        while not self._closed:
            if self._checks_health:
                await asyncio.gather(*map(self._check, self.targets))
            await asyncio.sleep(0.5)
        server.close()

    async def _check(self, port):
        try:
            await asyncio.wait_for(ping(port), HEALTH_TIMEOUT)
            self._hung.discard(port)
        except TimeoutError:
            self._hung.add(port)
            for client, target in self._connections.items():
                if target == port:
                    client.transport.abort()
        except OSError:
            pass

    async def _forward(self, from_client, to_client):
        ports = [port for port in self.targets if port not in self._hung]
        self._turn += 1
        first = self._turn % max(len(ports), 1)
        for port in ports[first:] + ports[:first]:
            try:
                from_proxy, to_proxy = await asyncio.open_connection(HOST, port)
            except OSError:
                continue
            self._connections[to_client] = port
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.gather(copy(from_client, to_proxy), copy(from_proxy, to_client))
            del self._connections[to_client]
            break
        to_client.close()


async def ping(port):
    reader, writer = await asyncio.open_connection(HOST, port)
    with contextlib.closing(writer):
        writer.write(b"PING\r\n")
        await reader.readline()


async def copy(reader, writer):
    with contextlib.closing(writer), contextlib.suppress(OSError):
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()
