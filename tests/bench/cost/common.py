"""What cost.py and light.py share. Members are started as in `make ceiling`."""

import argparse
import re
import struct
import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parent.parent / "ceiling"))

from ceiling import etcd, field
from members import Members, status, until

KEY = field(1, b"key")
PUT = KEY + field(2, b"v" * 100)


def framed(message):
    return struct.pack(">BI", 0, len(message)) + message


class Cluster(Members):
    def wait_until_ready(self):
        leader, self.leader_pid = until(self.leader)
        self.follower = next(url for url in self.urls if url != leader)
        self.pids = [process.pid for process in self.processes]

    def revision(self):
        return max(int(status(url)["header"]["revision"]) for url in self.urls)

    def put(self, count, connections=1, streams=1):
        """Calls a follower with h2load, and returns the puts per second."""
        body = Path(self.folder.name, "body")
        body.write_bytes(framed(PUT))
        command = ["h2load", f"-n{count}", f"-c{connections}", f"-m{streams}", "-d", body]
        command += ["-H", "content-type: application/grpc", "-H", "te: trailers"]
        first = self.revision()
        output = subprocess.check_output([*command, f"{self.follower}/etcdserverpb.KV/Put"], text=True, timeout=300)
        if self.revision() - first != count:
            sys.exit("puts have failed")
        return float(re.search(r"([\d.]+) req/s", output)[1])


def proc_number(path, name):
    return int(re.search(rf"^{name}:\s+(\d+)", Path(path).read_text(), re.MULTILINE)[1])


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
