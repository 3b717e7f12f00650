"""What the programs of this folder share."""

import argparse
import contextlib
import os
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

from launcher import Members
from measuring import etcd, field, h2load

KEY = field(1, b"key")
PUT = KEY + field(2, b"v" * 100)


class Cluster:
    """Running members, which are called at one follower."""

    def __init__(self, members: Members, leader: int) -> None:
        self.members = members
        self.leader_pid = members.pids[leader]
        self.follower = next(url for n, url in enumerate(members.urls) if n != leader)

    def put(self, count: int, connections: int = 1, streams: int = 1, request: bytes = PUT) -> float:
        """Returns the puts per second."""
        first = self.members.revision()
        rate = h2load(self.follower, "Put", request, calls=count, connections=connections, streams=streams)
        if self.members.revision() - first != count:
            sys.exit("puts have failed")
        return rate


@contextlib.contextmanager
def running(program: str | Path, env: Mapping[str, str] | None = None, log: str = os.devnull) -> Iterator[Cluster]:
    """Yields ready members. By default their output is dropped, because it would count as bytes to files."""
    with Members(program) as members:
        members.log = Path(log)
        yield Cluster(members, members.start(env=env))


def new_parser(description):
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("raftkv", nargs="+")
    parser.add_argument("--no-etcd", action="store_true")
    parser.epilog = "ETCD_TOOLS=DIR names the directory of etcd; without it, Go builds etcd."
    return parser


def programs_of(options):
    """Returns the paths by name."""
    return ({} if options.no_etcd else {"etcd": etcd()}) | {path: path for path in options.raftkv}


def figure(number):
    if number is None:
        return "-"
    return f"{number:,.0f}" if number >= 100 else f"{round(number, 2):.3g}"


def print_table(head, rows):
    widths = [max(map(len, column)) for column in zip(head, *rows, strict=True)]
    for row in [head, ["-" * width for width in widths], *rows]:
        print("|", " | ".join(map(str.ljust, row, widths)), "|")
