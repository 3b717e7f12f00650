"""Measures what an idle member costs, and how fast three members serve one caller at a follower. It needs h2load.

    python3 tests/bench/cost/light.py dist/raftkv [OTHER-RAFTKV...] [--runs 3] [--wait 3]

In parentheses is etcd's figure over the program's. Above 1, the program is better.
"""

import statistics
import sys
import time
from pathlib import Path

sys.path.extend(str(Path(__file__).resolve().parents[2] / folder) for folder in ("bench", "python"))

from common import figure, new_parser, print_table, programs_of, running
from measuring import cpu_seconds, proc_number

IDLE_SECONDS = 15


def measure(program, wait_seconds):
    with running(program) as cluster:
        time.sleep(wait_seconds)
        before = statistics.mean(map(cpu_seconds, cluster.members.pids))
        time.sleep(IDLE_SECONDS)
        idle = statistics.mean(map(cpu_seconds, cluster.members.pids)) - before
        memory_kb = proc_number(f"/proc/{cluster.leader_pid}/status", "RssAnon")
        return {
            "CPU of an idle member, % of a core": 100 * idle / IDLE_SECONDS,
            "anonymous memory of the empty leader, MB": memory_kb / 1000,
            "the first 1,500 puts, ms each": 1000 / cluster.put(1500),
            "the next 6,000 puts, ms each": 1000 / cluster.put(6000),
        }


def cell(medians, name):
    has_ratio = name != "etcd" and "etcd" in medians and medians[name] > 0
    return figure(medians[name]) + (f" ({medians['etcd'] / medians[name]:.2f})" if has_ratio else "")


def main():
    parser = new_parser(__doc__)
    parser.add_argument("--runs", type=int, default=1, help="the programs take turns, and each figure is the median")
    parser.add_argument("--wait", type=float, default=3, help="seconds from the start to the first measurement")
    options = parser.parse_intermixed_args()
    if options.runs < 1:
        parser.error("--runs must be at least 1")
    programs = programs_of(options)
    runs = [{name: measure(program, options.wait) for name, program in programs.items()} for _ in range(options.runs)]
    rows = []
    for row in runs[0][options.raftkv[0]]:
        medians = {name: statistics.median(run[name][row] for run in runs) for name in programs}
        rows.append([row, *(cell(medians, name) for name in programs)])
    print_table(["", *programs], rows)


if __name__ == "__main__":
    main()
