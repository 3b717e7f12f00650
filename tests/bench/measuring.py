"""What the benchmarks in Python share: their programs, the load of h2load, and the counters in /proc."""

import os
import re
import struct
import subprocess
import tempfile
from pathlib import Path

_BENCH = Path(__file__).resolve().parent


def etcd() -> Path:
    """Returns the etcd in the directory ETCD_TOOLS, or else builds it."""
    if "ETCD_TOOLS" in os.environ:
        return Path(os.environ["ETCD_TOOLS"], "etcd")
    program = _BENCH.parents[1] / "dist/conformance/etcd"
    subprocess.run(["go", "build", "-buildvcs=false", "-o", program, "."], cwd=_BENCH / "compare/etcd", check=True)
    return program


def _varint(n: int) -> bytes:
    return bytes([n]) if n < 128 else bytes([n & 127 | 128]) + _varint(n >> 7)


def field(number: int, data: bytes) -> bytes:
    """Encodes a field of bytes in protobuf."""
    return _varint(number << 3 | 2) + _varint(len(data)) + data


def framed(message: bytes) -> bytes:
    """Adds the prefix of a gRPC message."""
    return struct.pack(">BI", 0, len(message)) + message


def h2load(url: str, method: str, message: bytes, *, calls: int, connections: int, streams: int) -> float:
    """Repeats a call of etcd's service KV, and returns the calls per second."""
    with tempfile.NamedTemporaryFile(buffering=0) as body:
        body.write(framed(message))
        command = ["h2load", f"-n{calls}", f"-c{connections}", f"-m{streams}", "-d", body.name]
        command += ["-H", "content-type: application/grpc", "-H", "te: trailers"]
        output = subprocess.check_output([*command, f"{url}/etcdserverpb.KV/{method}"], text=True, timeout=300)
    return float(re.search(r"([\d.]+) req/s", output)[1])


def cpu_seconds(pid: int, thread: str | None = None) -> float:
    """Returns the user and system time so far, of the process or of one of its threads."""
    path = Path(f"/proc/{pid}/stat" if thread is None else f"/proc/{pid}/task/{thread}/stat")
    fields = path.read_text().rsplit(") ", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def proc_number(path: str | Path, name: str) -> int:
    """Returns a field of a file such as /proc/PID/status."""
    return int(re.search(rf"^{name}:\s+(\d+)", Path(path).read_text(), re.MULTILINE)[1])
