"""Writes config.ini and finds free ports for it."""

from __future__ import annotations

import random
import socket
from collections.abc import Mapping
from pathlib import Path

DEFAULT_FRONTEND_PORT = 8001
DEFAULT_BASE_PORT = 9001

_SECTIONS: Mapping[str, str] = {"base_address": "Global", "port": "FrontEnd"}
"""Every other key belongs to the section Servers."""

_DEFAULTS: Mapping[str, str] = {
    "base_address": "127.0.0.1",
    "base_port": str(DEFAULT_BASE_PORT),
    "base_source_port": "7001",
    "max_workers": "10",
    "persistent_state_path": "raft_state",
    "active": "0,1,2,3,4",
}

# Below the range from which Linux takes ports for outgoing connections.
_LOWEST_PORT, _HIGHEST_PORT = 12_000, 31_000


def write_configuration(directory: Path, values: Mapping[str, str | None]) -> None:
    """Writes config.ini: the defaults, changed by `values`. A key that is None is left out."""
    sections: dict[str, list[str]] = {"Global": [], "Servers": [], "FrontEnd": []}
    for key, value in {**_DEFAULTS, **values}.items():
        if value is not None:
            sections[_SECTIONS.get(key, "Servers")].append(f"{key} = {value}")
    text = "\n\n".join("\n".join([f"[{name}]", *lines]) for name, lines in sections.items())
    (directory / "config.ini").write_text(text + "\n", encoding="utf-8")


def is_free(port: int) -> bool:
    """Returns whether no process listens on the port, on IPv4 or IPv6."""
    for family, host in ((socket.AF_INET, "0.0.0.0"), (socket.AF_INET6, "::")):
        try:
            with socket.socket(family, socket.SOCK_STREAM) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                if family == socket.AF_INET6:
                    probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
                probe.bind((host, port))
        except OSError:
            if family == socket.AF_INET or has_ipv6():
                return False
    return True


class ReservedPorts:
    """Consecutive free ports that no other test uses before `release` is called.

    A UDP socket with the same number marks a TCP port as reserved. The Bun suite, which runs at the
    same time, does the same (tests/harness/free-ports.ts). RaftKV itself does not use UDP.
    """

    def __init__(self, count: int) -> None:
        while True:
            self.first = random.randrange(_LOWEST_PORT, _HIGHEST_PORT - count)
            self._marks: list[socket.socket] = []
            ports = range(self.first, self.first + count)
            if all(self._mark(port) and is_free(port) for port in ports):
                return
            self.release()

    def _mark(self, port: int) -> bool:
        mark = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._marks.append(mark)
        try:
            mark.bind(("127.0.0.1", port))
        except OSError:
            return False
        return True

    def release(self) -> None:
        """Lets other tests use the ports."""
        for mark in self._marks:
            mark.close()


def has_ipv6() -> bool:
    """Returns whether this machine has an IPv6 loopback address."""
    try:
        with socket.socket(socket.AF_INET6, socket.SOCK_STREAM) as probe:
            probe.bind(("::1", 0))
        return True
    except OSError:
        return False
