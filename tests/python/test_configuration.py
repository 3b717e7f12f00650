"""What config.ini says, and what happens when it is wrong.

tests/base/config/ checks every wrong value; here a few show what an operator gets to see.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest

from cluster import Cluster
from configuration import DEFAULT_BASE_PORT, DEFAULT_FRONTEND_PORT, is_free
from waiting import DEADLINE_S

NewCluster = Callable[..., Cluster]


def test_without_a_config_file_the_default_ports_are_used(new_cluster: NewCluster) -> None:
    """The frontend listens on port 8001, server i on 9001 + i."""
    ports = [DEFAULT_FRONTEND_PORT, *range(DEFAULT_BASE_PORT, DEFAULT_BASE_PORT + 3)]
    taken = [port for port in ports if not is_free(port)]
    if taken:
        pytest.skip(f"the default ports {taken} are in use on this machine")
    cluster = new_cluster(port=str(DEFAULT_FRONTEND_PORT), base_port=str(DEFAULT_BASE_PORT))
    (cluster.directory / "config.ini").unlink()
    cluster.start_frontend()
    cluster.start_raft(3)
    cluster.put("where", "at the default ports")
    cluster.expect_everywhere({"where": "at the default ports"})


@pytest.mark.parametrize("path", ["memory", "kept/here"])
def test_persistent_state_path_says_where_the_files_are(new_cluster: NewCluster, path: str) -> None:
    """Old files say "memory", which means the default directory. `active` does not limit a cluster."""
    cluster = new_cluster(persistent_state_path=path, active="5")
    cluster.start_frontend()
    cluster.start_raft(1)
    assert (cluster.state_directory / "server_0.json").is_file()
    cluster.put("kept", "yes")
    cluster.kill(0)
    cluster.start_server(0)
    assert cluster.get("kept") == "yes"


@pytest.mark.parametrize(
    ("section", "key", "value"),
    [
        ("Global", "base_address", "not an address"),
        ("Servers", "base_port", "70000"),
        ("Servers", "active", "0,1,1"),
        ("Servers", "max_workers", "many"),
    ],
)
def test_a_bad_setting_stops_the_frontend_with_one_line(
    new_cluster: NewCluster, section: str, key: str, value: str
) -> None:
    """The line names the file, the section, the key and the value."""
    cluster = new_cluster(**{key: value})
    process = cluster.spawn_frontend()
    try:
        code = process.wait(timeout=DEADLINE_S)
    finally:
        process.kill()
    assert code != 0
    lines = [line for line in cluster.frontend_output().splitlines() if line.strip()]
    assert len(lines) == 1, lines
    for part in ("config.ini", section, key, value):
        assert part in lines[0]


def test_a_second_frontend_on_the_same_port_is_refused(trio: Cluster) -> None:
    """F2: it names the port and exits with an error, and the first one serves on."""
    pids = trio.pids()
    before = len(trio.frontend_output())
    second = trio.spawn_frontend()
    assert second.wait(timeout=DEADLINE_S) != 0
    assert str(trio.frontend_port) in trio.frontend_output()[before:]
    assert trio.pids() == pids
    trio.put("first frontend", "serves on")
