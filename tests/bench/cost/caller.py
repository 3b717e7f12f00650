"""Just enough gRPC for one small call at a time. h2load cannot pass a lock on, and etcd's JSON gateway adds work."""

import socket
import struct
from urllib.parse import urlsplit

from measuring import framed

DATA, HEADERS, RST_STREAM, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 3, 4, 6, 8
ACK, END_STREAM, END_HEADERS = 1, 1, 4


def frame(kind, flags, stream, payload=b""):
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload


def literal(text):
    return bytes([len(text)]) + text.encode()


class Caller:
    def __init__(self, url):
        self.address = urlsplit(url)
        self.socket = socket.create_connection((self.address.hostname, self.address.port), timeout=10)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")
        self.stream = -1
        window = frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", 2**30))
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0) + window)

    def send(self, path, message):
        self.stream += 2
        self.path = path
        headers = {":method": "POST", ":scheme": "http", ":path": path, ":authority": self.address.netloc}
        headers |= {"content-type": "application/grpc", "te": "trailers"}
        block = b"".join(b"\0" + literal(name) + literal(value) for name, value in headers.items())
        self.socket.sendall(
            frame(HEADERS, END_HEADERS, self.stream, block) + frame(DATA, END_STREAM, self.stream, framed(message))
        )

    def receive(self):
        """Returns the response. A unary call that fails has none, so the trailers need not be decoded."""
        response = b""
        while True:
            start, flags, stream = struct.unpack(">IBI", self.input.read(9))
            kind, payload = start & 255, self.input.read(start >> 8)
            if kind in (SETTINGS, PING) and not flags & ACK:
                self.socket.sendall(frame(kind, ACK, 0, payload if kind == PING else b""))
            elif kind == DATA:
                response += payload
            elif stream == self.stream and (kind == RST_STREAM or flags & END_STREAM):
                if not response:
                    raise RuntimeError(f"{self.path} has failed")
                return response[5:]

    def call(self, path, message):
        self.send(path, message)
        return self.receive()
