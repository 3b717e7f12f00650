"""Counts how often a member passes over each byte of a large value. See "Counts" in tests/bench/README.md.

python3 tests/bench/cost/passes.py RAFTKV...
"""

import json
import os
import random
import re
import signal
import sys
import tempfile
from pathlib import Path

sys.path.extend(str(Path(__file__).resolve().parents[2] / folder) for folder in ("bench", "python"))

from common import KEY, new_parser, print_table, running
from measuring import field, proc_number
from waiting import wait_until

COLUMNS = ["copied", "summed", "escaped", "written"]
VALUE_BYTES = 100_000
PUTS = 200
PRELOAD = {"BUN_OPTIONS": f"--preload={Path(__file__).resolve().with_name('count-passes.ts')}"}


def counted_bytes(pid, log):
    """Returns the bytes of each column since the start of a member."""
    log.write_text("")
    os.kill(pid, signal.SIGURG)
    line = wait_until("the member reports its counts", lambda: re.search(rf"passes {pid} (.*)\n", log.read_text()))
    return json.loads(line[1]) | {"written": proc_number(f"/proc/{pid}/io", "wchar")}


def passes(program):
    """Yields the role of each member, and its passes in the order of COLUMNS."""
    request = KEY + field(2, random.Random(1).randbytes(VALUE_BYTES))
    with tempfile.NamedTemporaryFile() as log, running(program, PRELOAD, log.name) as cluster:
        members = cluster.members

        def counts_after(puts):
            cluster.put(puts, streams=8, request=request)
            wait_until("all members have applied the puts", lambda: len(set(members.revisions())) == 1 or None)
            return {pid: counted_bytes(pid, Path(log.name)) for pid in members.pids}

        before = counts_after(20)
        after = counts_after(PUTS)
        called = members.pids[members.urls.index(cluster.follower)]
        (other,) = set(members.pids) - {called, cluster.leader_pid}
        for role, pid in {"called follower": called, "leader": cluster.leader_pid, "other follower": other}.items():
            yield role, [(after[pid][each] - before[pid][each]) / (PUTS * VALUE_BYTES) for each in COLUMNS]


def main():
    rows = [
        [role, program, *(f"{count:.1f}" for count in [*counts, sum(counts)])]
        for program in new_parser(__doc__).parse_intermixed_args().raftkv
        for role, counts in passes(program)
    ]
    print_table(["passes of", "program", *COLUMNS, "all"], rows)


if __name__ == "__main__":
    main()
