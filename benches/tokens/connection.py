"""A Redis connection that reads replies as lines, so that the load generator stays cheap.

No name or data in this benchmark contains a line break.
"""

import socket
from collections import Counter

TIMEOUT_SECONDS = 60
RECEIVE_BYTES = 1 << 16
# An outage causes these errors. Any other error ends the benchmark.
TRANSIENT_ERRORS = (b"-TIMEOUT", b"-UNAVAILABLE", b"-LOADING")


def encode(*words: bytes | int) -> bytes:
    texts = [word if isinstance(word, bytes) else b"%d" % word for word in words]
    return b"*%d\r\n" % len(texts) + b"".join([b"$%d\r\n%b\r\n" % (len(text), text) for text in texts])


class Connection:
    def __init__(self, port: int) -> None:
        self.errors: Counter[str] = Counter()
        self._socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._lines: list[bytes] = []
        self._partial_line = b""

    def close(self) -> None:
        self._socket.close()

    def send(self, requests: bytes) -> None:
        self._socket.sendall(requests)

    def read_lines(self, count: int) -> list[bytes]:
        while len(self._lines) < count:
            data = self._socket.recv(RECEIVE_BYTES)
            if not data:
                raise RuntimeError("the proxy closed the connection")
            self._lines += (self._partial_line + data).split(b"\r\n")
            self._partial_line = self._lines.pop()
        lines = self._lines[:count]
        del self._lines[:count]
        return lines

    def call(self, request: bytes) -> bytes:
        """Returns the first line of the reply, and fails if that is an error."""
        self.send(request)
        [line] = self.read_lines(1)
        if line.startswith(b"-"):
            raise RuntimeError(f"a request failed: {line[1:].decode()}")
        return line

    def count_error(self, line: bytes) -> None:
        """Fails unless the error is transient."""
        if not line.startswith(TRANSIENT_ERRORS):
            raise RuntimeError(f"unexpected reply: {line.decode()}")
        self.errors[line[1:].split()[0].decode()] += 1
