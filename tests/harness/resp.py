"""A RESP2 client. Load generators can skip the parser, with `load`, `discard_until` and `read_lines`."""

import io
import socket
import ssl
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from functools import cached_property
from typing import Any

HOST = "127.0.0.1"
PING = b"*1\r\n$4\r\nPING\r\n"
PONG = b"+PONG\r\n"
RECEIVE_BYTES = 1 << 17
LOAD_BATCH_BYTES = 100_000
CLOSED = "the server closed the connection"

Word = str | bytes | int | float
# A string is split at whitespace.
Command = str | Sequence[Word]


class ErrorReply(RuntimeError):
    """An error that the server returned."""


def encode(*commands: Command) -> bytes:
    parts = []
    for command in commands:
        words: Sequence[Any] = command.split() if isinstance(command, str) else command
        parts.append(b"*%d\r\n" % len(words))
        if isinstance(command, str) and command.isascii():
            # Encoding all words at once is faster, which matters to load generators.
            parts.append("".join([f"${len(word)}\r\n{word}\r\n" for word in words]).encode())
            continue
        for word in words:
            data = word if isinstance(word, bytes) else str(word).encode()
            parts.append(b"$%d\r\n%b\r\n" % (len(data), data))
    return b"".join(parts)


def batches(requests: Iterable[bytes]) -> Iterator[bytes]:
    """Joins encoded requests as `Client.load` does, so that a benchmark can do it before it starts its clock."""
    batch = bytearray()
    for request in requests:
        batch += request
        if len(batch) >= LOAD_BATCH_BYTES:
            yield bytes(batch)
            batch.clear()
    yield bytes(batch)


class Client(ExitStack):
    """One connection. Replies are `bytes`, `int`, `None` or lists of these.

    TLS expects a certificate for `host`, or for `localhost` if that is omitted.
    """

    def __init__(
        self, port: int, *, host: str | None = None, timeout: float = 60, tls: ssl.SSLContext | None = None
    ) -> None:
        super().__init__()
        self.socket = socket.create_connection((host or HOST, port), timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname=host or "localhost")
        self.enter_context(self.socket)
        self._read_some: Callable[[int], bytes] = self.socket.recv

    @cached_property
    def _replies(self) -> "io.BufferedReader[Any]":
        """Created on first use, because a load generator that only discards replies is faster without a buffer."""
        replies = self.enter_context(io.BufferedReader(self.socket.makefile("rb", 0), RECEIVE_BYTES))
        self._read_some = replies.read1
        return replies

    def call(self, *words: Word) -> Any:
        try:
            return self.pipeline([words])[0]
        except ErrorReply as error:
            raise ErrorReply(f"{error} (the reply to {str(words)[:200]})") from None

    def pipeline(self, commands: Sequence[Command], *, check: bool = True) -> list[Any]:
        self.send(encode(*commands))
        return self.receive(len(commands), check=check)

    def info(self, section: str = "default") -> dict[str, str]:
        lines = self.call("INFO", section).decode().splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)

    def send(self, requests: bytes) -> None:
        self.socket.sendall(requests)

    def receive(self, count: int, *, check: bool = True) -> list[Any]:
        """Reads all the replies, then raises the first error, even a nested one. Without `check`, errors are values."""
        errors: list[ErrorReply] = []
        replies = [self._parse(errors) for _ in range(count)]
        if check and errors:
            raise errors[0]
        return replies

    def _parse(self, errors: list[ErrorReply]) -> Any:
        line = self._replies.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError(CLOSED)
        text = line[1:-2]
        match line[:1]:
            case b"$" | b"*" if text == b"-1":
                return None
            case b"$":
                data = self._replies.read(int(text))
                if self._replies.read(2) != b"\r\n":
                    raise ConnectionError(CLOSED)
                return data
            case b"*":
                return [self._parse(errors) for _ in range(int(text))]
            case b":":
                return int(text)
            case b"+":
                return text
            case b"-":
                errors.append(ErrorReply(text.decode(errors="replace")))
                return errors[-1]
        raise ConnectionError(f"not a RESP2 reply: {line[:100]!r}")

    def load(self, requests: Iterable[bytes]) -> None:
        """Sends any number of encoded requests in batches, and discards the replies as `discard_until` does."""
        for batch in batches(requests):
            self.socket.sendall(batch + PING)
            self.discard_until()

    def discard_until(self, end: bytes = PONG) -> int:
        """Reads until the data ends with `end`, and returns its length. Any line that starts with `-` is an error."""
        tail = b"\n"
        length = 0
        while not tail.endswith(end):
            data = self._read_some(RECEIVE_BYTES)
            if not data:
                raise ConnectionError(CLOSED)
            tail = tail[-len(end) :] + data
            length += len(data)
            # The search for one byte is faster, and rules out most replies.
            if b"-" in tail and b"\n-" in tail:
                raise ErrorReply(tail.partition(b"\n-")[2].partition(b"\r")[0].decode(errors="replace"))
        return length

    def read_lines(self, count: int) -> list[bytes]:
        """Returns raw lines of the protocol, without their ends. No value may contain a line break."""
        lines: list[bytes] = []
        rest = b""
        # Splitting the whole buffer is faster than reading each line.
        while missing := count - len(lines):
            data = self._replies.peek()
            if not data:
                raise ConnectionError(CLOSED)
            lines += (rest + data).split(b"\r\n", missing)
            rest = lines.pop()
            self._replies.read(len(data) - len(rest) if len(lines) == count else len(data))
        return lines
