"""Encodes requests, and reads replies without parsing them, so that the load generator stays cheap."""

import socket

PING = b"*1\r\n$4\r\nPING\r\n"
PONG = b"+PONG\r\n"


def array(words: list[str]) -> bytes:
    return (f"*{len(words)}\r\n" + "".join([f"${len(word)}\r\n{word}\r\n" for word in words])).encode()


def encode(commands: str) -> bytes:
    """Commands are separated by semicolons, and their words by spaces."""
    return b"".join(array(command.split()) for command in commands.split(";"))


def receive(connection: socket.socket, end: bytes = PONG) -> int:
    """Reads replies up to `end`, and fails on an error reply. Returns their length."""
    tail = b"\n"
    length = 0
    while not tail.endswith(end):
        data = connection.recv(1 << 17)
        if not data:
            raise RuntimeError("the server closed the connection")
        tail = tail[-len(end) :] + data
        length += len(data)
        # The search for one byte is faster, and rules out most replies.
        if b"-" in tail and b"\n-" in tail:
            raise RuntimeError(tail[tail.find(b"\n-") + 1 :][:100])
    return length
