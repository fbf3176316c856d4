"""A minimal Redis client, so that the demos need no packages. An application would use its usual client library."""

import socket
from collections.abc import Sequence
from typing import Any

TIMEOUT_SECONDS = 60

Command = Sequence[str | int]


class ReplyError(Exception):
    """An error reply from the server."""


class Client:
    """One RESP2 connection to a loopback port. It must not be used after an exception."""

    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._replies = self._socket.makefile("rb")

    def call(self, *command: str | int) -> Any:
        return self.pipeline([command])[0]

    def pipeline(self, commands: Sequence[Command]) -> list[Any]:
        """Sends all commands, and then reads their replies."""
        self._socket.sendall(b"".join(encode(command) for command in commands))
        return [self._read_reply() for _ in commands]

    def _read_reply(self) -> Any:
        line = self._replies.readline().decode()
        if not line:
            raise ConnectionError("the server closed the connection")
        kind = line[0]
        text = line[1:-2]
        match kind:
            case "+":
                return text
            case "-":
                raise ReplyError(text)
            case ":":
                return int(text)
            case "$" | "*" if text == "-1":
                return None
            case "$":
                return self._replies.read(int(text) + 2)[:-2].decode()
            case "*":
                return [self._read_reply() for _ in range(int(text))]
        raise ConnectionError(f"the reply is not RESP2: {line!r}")


def encode(command: Command) -> bytes:
    words = [str(word).encode() for word in command]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)
