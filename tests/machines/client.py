"""A RESP2 client that returns replies."""

import socket
from collections.abc import Sequence
from typing import Any, Self

Command = Sequence[str | bytes | int | float]


class ErrorReply(Exception):
    """An error that the server returned."""


def encode(command: Command) -> bytes:
    words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


class Client:
    def __init__(self, port: int, timeout: float = 180) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=timeout)
        self.replies = self.socket.makefile("rb")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.replies.close()
        self.socket.close()

    def pipeline(self, commands: Sequence[Command]) -> list[Any]:
        """Returns the replies, with an `ErrorReply` for each error."""
        self.socket.sendall(b"".join(map(encode, commands)))
        return [self.receive() for _ in commands]

    def call(self, *command: str | bytes | float) -> Any:
        """Returns the reply, or raises it if it is an error."""
        [reply] = self.pipeline([command])
        if isinstance(reply, ErrorReply):
            raise ErrorReply(f"{reply} (the reply to {str(command)[:200]})")
        return reply

    def info(self, field: str) -> int:
        lines = self.call("INFO").decode().splitlines()
        return int(dict(line.split(":", 1) for line in lines if ":" in line)[field])

    def receive(self) -> Any:
        line = self.replies.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError("the server closed the connection")
        text = line[1:-2]
        match line[:1]:
            case b"-":
                return ErrorReply(text.decode(errors="replace"))
            case b":":
                return int(text)
            case b"$" | b"*" if text == b"-1":
                return None
            case b"$":
                return self.replies.read(int(text) + 2)[:-2]
            case b"*":
                return [self.receive() for _ in range(int(text))]
            case _:
                return text
