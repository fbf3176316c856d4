"""A RESP2 client that discards replies, and raises at an error: a refused command would cause no churn."""

import socket

from balancer import HOST


class Connection:
    def __init__(self, proxy):
        self.socket = socket.create_connection((HOST, proxy.port), timeout=60)
        self.replies = self.socket.makefile("rb")

    def __enter__(self):
        return self

    def __exit__(self, *_exception):
        self.replies.close()
        self.socket.close()

    def send(self, *commands):
        parts = []
        for command in commands:
            parts.append(f"*{len(command)}\r\n")
            parts += [f"${len(word)}\r\n{word}\r\n" for word in command]
        self.socket.sendall("".join(parts).encode("ascii"))

    def receive(self, count):
        for _ in range(count):
            line = self.replies.readline()
            if not line or line.startswith(b"-"):
                raise RuntimeError(line.decode().strip() or "the proxy closed the connection")
            if line.startswith(b"*"):
                self.receive(int(line[1:]))
            elif line.startswith(b"$") and (length := int(line[1:])) >= 0:
                self.replies.read(length + 2)

    def call(self, *commands):
        self.send(*commands)
        self.receive(len(commands))
