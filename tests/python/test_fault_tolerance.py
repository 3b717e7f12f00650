"""Servers and frontends are killed, stopped and restarted while clients write.

Pausing a process (SIGSTOP) also stands for a network partition: its connections stay open and
nothing gets through.
"""

from __future__ import annotations

import signal
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from clients import CALL_TIMEOUT_S
from cluster import Cluster
from load import Load
from processes import is_alive, send, zombies_of
from waiting import wait_until

SHORT_S = 1.0
"""The timeout of calls that cannot succeed."""


def pairs_of(name: str, count: int = 20) -> dict[str, str]:
    """Returns keys and values that contain `name`."""
    return {f"{name} {number}": f"value of {name} {number}" for number in range(count)}


def expect_unacknowledged(cluster: Cluster, key: str) -> None:
    """Writes without a majority: the client gets an error or a timeout, and no success."""
    assert not cluster.frontend.acknowledges(key, "no majority", timeout_s=SHORT_S)


def write_on(cluster: Cluster, server: int, key: str, timeout_s: float = SHORT_S) -> bool | None:
    """Writes to one server. Returns whether it was acknowledged; None means an unknown outcome."""
    try:
        return cluster.server(server).put(key, "written", timeout_s=timeout_s).success
    except grpc.RpcError:
        return None


# The leader fails


def test_after_the_leader_was_killed_the_next_call_succeeds(trio: Cluster) -> None:
    """F7, L2, P1: the new leader's first read returns the last write of the old one."""
    written = pairs_of("before the kill")
    trio.put_all(written)
    old = trio.leader()
    trio.kill(old)
    assert trio.get("before the kill 19") == written["before the kill 19"]
    trio.put("after the kill", "value")
    assert trio.leader() != old
    trio.start_server(old)
    trio.expect_everywhere({**written, "after the kill": "value"})


def test_leaders_killed_under_load_lose_no_acknowledged_write(cluster: Cluster) -> None:
    """F7, P1: in a cluster of five, with a retried request before and after."""
    cluster.start_raft(5)
    cluster.put("retried", "first", client=9, request=1)
    cluster.put("retried", "second", client=9, request=2)
    with Load(cluster) as load:
        for _ in range(2):
            load.wait_for_more(30)
            leader = cluster.leader()
            cluster.kill(leader)
            load.wait_for_more(30)
            cluster.start_server(leader)
        load.wait_for_more(30)
    # C1: the new leaders know the requests that their predecessors have served.
    cluster.put("retried", "first", client=9, request=1)
    cluster.expect_everywhere({**load.acknowledged, "retried": "second"})


def test_a_paused_leader_follows_the_new_one_when_it_wakes(trio: Cluster) -> None:
    """L1, E5, E11: a write that waited at the old leader ends up on all servers or on none."""
    old, old_term = trio.leader_and_term()
    rest = trio.others(old)
    trio.pause(old)
    with ThreadPoolExecutor(1) as threads:
        waiting = threads.submit(write_on, trio, old, "on the old leader", CALL_TIMEOUT_S)
        trio.put("split brain", "new leader")
        new = trio.leader(among=rest)
        assert trio.server(new).state().term > old_term
        trio.resume(old)
        acknowledged = waiting.result()
    trio.put("after the pause", "value")
    trio.expect_everywhere({"split brain": "new leader", "after the pause": "value"})
    same = {trio.server(server).get("on the old leader") for server in trio.ids}
    assert same == {"written"} or (same == {""} and not acknowledged)


def test_leaders_paused_under_load_lose_no_acknowledged_write(trio: Cluster) -> None:
    """L1, R3: each leader is paused until another one has taken over."""
    with Load(trio) as load:
        for _ in range(2):
            load.wait_for_more(20)
            leader = trio.leader()
            trio.pause(leader)
            trio.leader(among=[server for server in trio.ids if server != leader])
            load.wait_for_more(20)
            trio.resume(leader)
    trio.expect_everywhere(load.acknowledged)


# A minority fails


def test_a_restarted_follower_catches_up(trio: Cluster) -> None:
    """R7: with everything that was written without it, large values included."""
    follower = trio.followers()[0]
    trio.kill(follower)
    written = pairs_of("missed", 100)
    written |= {f"large {number}": str(number) * 300_000 for number in range(5)}
    trio.put_all(written)
    trio.start_server(follower)
    trio.expect_everywhere(written)


def test_a_paused_follower_catches_up(trio: Cluster) -> None:
    """E7, R7: whether it wakes up, or is killed and started again."""
    follower = trio.followers()[0]
    written = pairs_of("during the pause", 100)
    trio.pause(follower)
    trio.put_all(written)
    trio.resume(follower)
    trio.expect_everywhere(written)
    trio.pause(follower)
    trio.put("during the second pause", "value")
    trio.kill(follower)
    trio.start_server(follower)
    trio.expect_everywhere({"during the second pause": "value"})


def test_a_killed_server_stays_dead_until_start_server(trio: Cluster) -> None:
    """F3: nothing else restarts it, it is reaped, and it can come back any number of times."""
    written: dict[str, str] = {}
    for number in range(3):
        trio.kill(1)
        written |= pairs_of(f"without server 1, {number}")
        trio.put_all(written)
        assert sorted(trio.pids()) == [0, 2]
        trio.start_server(1)
        trio.expect_everywhere(written)
    wait_until("the dead are reaped", lambda: zombies_of(trio.frontend_pid) == [])


def test_sigterm_to_a_server_ends_that_server_and_no_other(trio: Cluster) -> None:
    """F3: the others serve on."""
    server = trio.leader()
    rest = {other: pids for other, pids in trio.pids().items() if other != server}
    send(trio.pid(server), signal.SIGTERM)
    wait_until(f"server {server} has ended", lambda: server not in trio.pids())
    trio.put("after SIGTERM", "value")
    assert trio.pids() == rest
    trio.start_server(server)
    trio.expect_everywhere({"after SIGTERM": "value"})


# The majority fails


def test_without_a_majority_no_write_is_acknowledged(trio: Cluster) -> None:
    """C2, E8: the survivor steps down and serves local reads. One more server is enough to recover."""
    trio.put("before the loss", "value")
    trio.settle()
    survivor = trio.leader()
    dead = trio.others(survivor)
    trio.kill(*dead)
    expect_unacknowledged(trio, "without a majority")
    assert write_on(trio, survivor, "without a majority") is not True
    wait_until("the leader steps down", lambda: not trio.server(survivor).state().is_leader)
    trio.expect_on(survivor, {"before the loss": "value"})

    trio.start_server(dead[0])
    trio.put("after the loss", "value")
    trio.start_server(dead[1])
    trio.expect_everywhere({"before the loss": "value", "after the loss": "value"})


def test_a_paused_majority_recovers_without_a_restart(trio: Cluster) -> None:
    """C2, C5, E8: a write of unknown outcome ends up on all servers or on none."""
    trio.settle()
    pids, leader = trio.pids(), trio.leader()
    paused = trio.others(leader)
    trio.pause(*paused)
    assert write_on(trio, leader, "unknown outcome") is not True
    wait_until("the leader steps down", lambda: not trio.server(leader).state().is_leader)
    trio.resume(*paused)
    trio.put("after the pause of two", "value")
    trio.expect_everywhere({"after the pause of two": "value"})
    assert len({trio.server(server).get("unknown outcome") for server in trio.ids}) == 1
    assert trio.pids() == pids


# The frontend fails


def test_servers_outlive_a_killed_frontend_and_the_next_one_takes_them_over(trio: Cluster) -> None:
    """F4: the same processes serve on, and the new frontend restarts none that is dead."""
    pids = trio.pids()
    trio.stop_frontend(signal.SIGKILL)
    trio.put_on_leader("without a frontend", "value")
    trio.start_frontend()
    assert trio.get("without a frontend") == "value"
    assert trio.pids() == pids

    trio.kill(1)
    trio.stop_frontend(signal.SIGKILL)
    trio.start_frontend()
    trio.put("without server 1", "value")
    assert sorted(trio.pids()) == [0, 2]
    trio.start_server(1)
    trio.expect_everywhere({"without a frontend": "value", "without server 1": "value"})


def test_start_raft_by_a_new_frontend_ends_the_servers_of_the_old_one(cluster: Cluster) -> None:
    """F1, F4: including those whose ids the new cluster does not use."""
    cluster.start_raft(5)
    cluster.put("old", "data")
    old = [cluster.pid(server) for server in cluster.ids]
    cluster.stop_frontend(signal.SIGKILL)
    cluster.start_frontend()
    cluster.start_raft(3)
    assert not any(is_alive(pid) for pid in old)
    assert sorted(cluster.pids()) == [0, 1, 2]
    cluster.expect_everywhere({"old": ""})


def test_a_frontend_killed_during_start_raft_does_not_block_the_next_one(cluster: Cluster) -> None:
    """F1, F4: the next StartRaft replaces half a cluster."""
    cluster.start_raft(1)
    first = cluster.pids()
    with ThreadPoolExecutor(1) as threads:
        interrupted = threads.submit(cluster.frontend.start_raft, 5)
        wait_until("a new server appears", lambda: set(cluster.pids()) - set(first))
        cluster.stop_frontend(signal.SIGKILL)
        interrupted.exception()
    cluster.start_frontend()
    cluster.start_raft(3)
    assert sorted(cluster.pids()) == [0, 1, 2]
    cluster.put("after half a cluster", "value")
    cluster.expect_everywhere({"after half a cluster": "value"})


@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGINT], ids=lambda how: how.name)
def test_a_frontend_stops_its_servers_when_it_is_stopped(
    trio: Cluster, how: signal.Signals
) -> None:
    """F4, P1: also paused ones and those that it took over. They keep their data."""
    trio.put("before the stop", how.name)
    trio.stop_frontend(signal.SIGKILL)
    trio.start_frontend()
    trio.pause(trio.followers()[0])
    trio.stop_frontend(how)
    wait_until("every server has ended", lambda: trio.pids() == {})
    trio.start_frontend()
    trio.start_servers(trio.ids)
    trio.expect_everywhere({"before the stop": how.name})
