"""Counts the work of three members for one operation. See "Counts" in tests/bench/README.md. It needs h2load and perf.

make cost [ARGS="OTHER-RAFTKV --no-etcd"]
"""

import contextlib
import re
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

sys.path.extend(str(Path(__file__).resolve().parents[2] / folder) for folder in ("bench", "python"))

from caller import Caller
from common import KEY, PUT, figure, new_parser, print_table, programs_of, running
from measuring import field, proc_number

COLUMNS = ["wake-ups", "system calls", "socket writes", "fsyncs", "bytes to files", "bytes allocated"]
EVENTS = {
    "raw_syscalls:sys_enter": "system calls",
    "sock:sock_send_length": "socket writes",
    "syscalls:sys_enter_fsync": "fsyncs",
    "syscalls:sys_enter_fdatasync": "fsyncs",
}
# The log tells what was allocated only when that reaches the limit, so the limit is the resolution.
GC_LOG = {"BUN_JSC_logGC": "1", "BUN_JSC_gcMaxHeapSize": str(256 * 1024)}


class Lock:
    """Two callers, of which the first holds the lock."""

    def __init__(self, url):
        self.callers = []
        for lease in (1, 2):
            caller, ttl_field, lease_field = Caller(url), bytes([1 << 3, 120]), bytes([2 << 3, lease])
            caller.call("/etcdserverpb.Lease/LeaseGrant", ttl_field + lease_field)
            self.callers.append((caller, field(1, b"lock") + lease_field, field(1, b"lock/%x" % lease)))
        holder, lock, _ = self.callers[0]
        holder.call("/v3lockpb.Lock/Lock", lock)

    def hand_over(self):
        (holder, _, unlock), (waiter, lock, _) = self.callers
        waiter.send("/v3lockpb.Lock/Lock", lock)
        time.sleep(0.008)  # Lets the waiter queue up.
        holder.call("/v3lockpb.Lock/Unlock", unlock)
        waiter.receive()
        self.callers.reverse()


def repeated(operation):
    return lambda count: [operation() for _ in range(count)]


def loads(cluster):
    """Prepares each load, and yields its name, its number of operations, and a function that does so many."""
    time.sleep(2)
    yield "idle second", 3, time.sleep
    caller = Caller(cluster.follower)
    put = repeated(lambda: caller.call("/etcdserverpb.KV/Put", PUT))
    put(50)
    yield "lone put", 300, put
    yield "lone get", 500, repeated(lambda: caller.call("/etcdserverpb.KV/Range", KEY))
    yield "lock handover", 80, repeated(Lock(cluster.follower).hand_over)
    yield "put under load", 4000, lambda count: cluster.put(count, connections=8, streams=8)


@contextlib.contextmanager
def perf_counts(pids, counts):
    """Adds the EVENTS of the block to `counts`, if perf can count them."""
    if shutil.which("perf") is None:
        yield
        return
    command = ["perf", "stat", "-x,", "-e", ",".join(EVENTS), "-p", ",".join(map(str, pids))]
    pipe = subprocess.PIPE
    # perf counts while its command runs: from the empty line to the end of the input.
    with subprocess.Popen([*command, "sh", "-c", "echo; cat"], stdin=pipe, stdout=pipe, stderr=pipe, text=True) as perf:
        perf.stdout.readline()
        yield
        output = perf.communicate(timeout=30)[1]
    found = re.findall(r"^(\d+),,([\w:]+),", output, re.MULTILINE)
    if not found:
        print(f"perf has counted nothing: {output.strip()}", file=sys.stderr)
    for count, event in found:
        counts[EVENTS[event]] = counts.get(EVENTS[event], 0) + int(count)


def proc_counters(pids):
    """By column and source. A thread that ends takes its counter with it, so sums cannot be subtracted."""
    counters = {}
    for pid in pids:
        counters["bytes to files", pid] = proc_number(f"/proc/{pid}/io", "write_bytes")
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                counters["wake-ups", thread] = proc_number(thread / "status", "voluntary_ctxt_switches")
    return counters


def kernel_counts(program):
    rows = {}
    with running(program) as cluster:
        for name, operations, run in loads(cluster):
            counts = {"wake-ups": 0, "bytes to files": 0}
            with perf_counts(cluster.members.pids, counts):
                before = proc_counters(cluster.members.pids)
                run(operations)
                for (column, source), count in proc_counters(cluster.members.pids).items():
                    counts[column] += count - before.get((column, source), 0)
            rows[name] = {column: count / operations for column, count in counts.items()}
    return rows


def go_allocated(urls):
    pages = "".join(urllib.request.urlopen(url + "/metrics", timeout=10).read().decode() for url in urls)
    return sum(map(float, re.findall(r"^go_memstats_alloc_bytes_total (\S+)", pages, re.MULTILINE)))


def etcd_allocations(program):
    with running(program) as cluster:
        for name, operations, run in loads(cluster):
            _, earlier, before = (go_allocated(cluster.members.urls) for _ in range(3))
            run(operations)
            for_metrics = before - earlier
            allocated = go_allocated(cluster.members.urls) - before - for_metrics
            yield name, allocated / operations if allocated > for_metrics else None


def raftkv_allocations(program):
    with tempfile.NamedTemporaryFile("a") as log, running(program, GC_LOG, log.name) as cluster:
        for name, operations, run in loads(cluster):
            log.truncate(0)
            run(operations)
            text = Path(log.name).read_text()
            cycles = [int(size) for size in re.findall(r"bytes allocated this cycle: (\d+)", text)]
            # Collections that a timer starts do not tell their bytes.
            is_covered = len(cycles) >= max(10, 0.8 * text.count("START"))
            yield name, sum(cycles) / operations if is_covered else None


def main():
    rows = {}
    for name, program in programs_of(new_parser(__doc__).parse_intermixed_args()).items():
        counts = kernel_counts(program)
        # In a cluster of its own, because measuring allocations changes the other counts.
        for load, allocated in (etcd_allocations if name == "etcd" else raftkv_allocations)(program):
            counts[load]["bytes allocated"] = allocated
            rows.setdefault(load, []).append([load, name, *(figure(counts[load].get(each)) for each in COLUMNS)])
    print_table(["load", "program", *COLUMNS], [row for of_load in rows.values() for row in of_load])


if __name__ == "__main__":
    main()
