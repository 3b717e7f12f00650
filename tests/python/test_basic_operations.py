"""Put and get, retries, and bad input."""

from __future__ import annotations

import random
import socket
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from clients import CALL_TIMEOUT_S, State, messages, send_raw
from cluster import Cluster
from odd_strings import ODD_STRINGS
from waiting import wait_until

NewCluster = Callable[..., Cluster]


# Put and get


def test_before_start_raft_get_and_put_fail_at_once(new_cluster: NewCluster) -> None:
    """The reply has wrongLeader and an error; the call does not hang."""
    cluster = new_cluster()
    cluster.start_frontend()
    for reply in (cluster.frontend.get("key"), cluster.frontend.put("key", "value")):
        assert reply.wrong_leader and reply.error, reply
    assert cluster.pids() == {}


def test_a_put_is_read_back_until_it_is_overwritten(trio: Cluster) -> None:
    """C4: an empty value is a value like any other."""
    for value in ("first", "second", "", "third"):
        trio.put("overwritten", value)
        assert trio.get("overwritten") == value


def test_a_missing_key_reads_as_the_empty_string(trio: Cluster) -> None:
    """C4, I1: also when a language has a built-in property of that name."""
    for key in ("missing", "toString", "hasOwnProperty", "length"):
        assert trio.get(key) == ""
        assert all(trio.server(server).get(key) == "" for server in trio.ids)


def test_odd_and_large_texts_are_stored_unchanged_on_every_server(trio: Cluster) -> None:
    """I1: as keys and as values, up to 1 MiB."""
    large = "".join(random.Random(1).choices('abcdefgh\n"é', k=1024 * 1024))
    pairs = dict(zip(ODD_STRINGS.values(), reversed(ODD_STRINGS.values())))
    pairs |= {f"value: {name}": value for name, value in ODD_STRINGS.items()}
    pairs["value: large"] = large.encode()[: 1024 * 1024].decode(errors="ignore")
    trio.put_all(pairs)
    assert {key: trio.get(key) for key in pairs} == pairs
    trio.expect_everywhere(pairs)


def test_a_put_on_the_leader_is_applied_when_it_is_acknowledged(trio: Cluster) -> None:
    """Success means committed and applied, so a read of the leader sees the write."""
    for number in range(10):
        leader = trio.put_on_leader("on the leader", str(number))
        assert trio.server(leader).get("on the leader") == str(number)
        assert trio.get("on the leader") == str(number)


def test_a_put_on_a_follower_is_refused_and_names_the_leader(trio: Cluster) -> None:
    """A client that talks to servers directly learns where to go."""

    def refused_and_named() -> str | None:
        leader, term = trio.leader_and_term()
        key = f"on a follower in term {term}"
        outcomes = [trio.server(follower).put(key, "value") for follower in trio.others(leader)]
        if trio.settle()[leader].term != term:
            return None  # One of them may have been the leader.
        assert all(not outcome.success and outcome.error for outcome in outcomes), outcomes
        # A follower names no leader while it waits for a late heartbeat.
        names = (str(leader), str(trio.port(leader)), f"raftserver{leader + 1}")
        are_named = all(any(name in outcome.error for name in names) for outcome in outcomes)
        return key if are_named else None

    key = wait_until("both followers name the leader", refused_and_named)
    trio.expect_everywhere({key: ""})


def test_concurrent_writes_all_take_effect(trio: Cluster) -> None:
    """Many clients write at once, and every server ends with the same data."""
    pairs = {f"concurrent {number}": f"value {number}" for number in range(200)}
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda key: trio.put(key, pairs[key]), pairs))
        contested = list(
            threads.map(lambda number: trio.frontend.put("contested", str(number)), range(50))
        )
    assert all(reply.ok for reply in contested)
    final = trio.get("contested")
    assert final in {str(number) for number in range(50)}
    trio.expect_everywhere({**pairs, "contested": final})


# Retries: a request is known by its (clientId, requestId)


def test_a_retry_is_applied_once(trio: Cluster) -> None:
    """C1: a request with the same ids, key and value is a retry, which changes nothing."""
    trio.put("retried", "first", client=7, request=1)
    trio.put("retried", "second", client=7, request=2)
    trio.put("retried", "first", client=7, request=1)
    assert trio.get("retried") == "second"
    trio.put_on_leader("retried", "first", client=7, request=1)
    trio.expect_everywhere({"retried": "second"})


def test_different_writes_with_the_same_ids_all_take_effect(trio: Cluster) -> None:
    """C1: some clients send clientId 1 and requestId 1 with every call."""
    pairs = {f"same ids {number}": f"value {number}" for number in range(50)}
    for key, value in pairs.items():
        trio.put(key, value, client=1, request=1)
    for number in range(20):
        trio.put("same ids", str(number), client=1, request=1)
        assert trio.get("same ids") == str(number)
    trio.expect_everywhere({**pairs, "same ids": "19"})


def test_request_ids_in_random_order_lose_no_write(trio: Cluster) -> None:
    """C1: a lower request id after a higher one is a new write."""
    order = random.Random(2).sample(range(1, 2**31 - 1), 60)
    for number, request in enumerate(order):
        trio.put("random ids", f"{number}", client=5, request=request)
        assert trio.get("random ids") == f"{number}"
        trio.put(f"random id {request}", f"{number}", client=5, request=request)
    trio.expect_everywhere({f"random id {request}": f"{n}" for n, request in enumerate(order)})


def test_a_repeated_write_without_ids_is_not_a_retry(trio: Cluster) -> None:
    """C1: without ids, the same write takes effect again."""
    for value in ("one", "two", "one", "two", "one"):
        trio.put("without ids", value)
        assert trio.get("without ids") == value


# Bad input


def test_an_empty_key_is_refused(trio: Cluster) -> None:
    """I2: the error does not blame the leader, and nothing is logged."""
    # StartRaft does not wait until the leader's own first entry is committed. This write does.
    trio.put("before the empty key", "value")
    before = trio.settle()[0]
    reply = trio.frontend.put("", "value")
    assert not reply.wrong_leader and reply.error, reply
    outcome = trio.server(trio.leader()).put("", "value")
    assert not outcome.success and outcome.error
    assert _writes_between(before, trio.settle()[0]) <= 0


def _writes_between(before: State, after: State) -> int:
    """Counts committed entries, without the one that every new leader begins with."""
    return after.commit_index - before.commit_index - (after.term - before.term)


def test_an_oversized_value_is_refused_and_stores_nothing(trio: Cluster) -> None:
    """I2: the client gets an error in the reply or a gRPC status, and no server ends."""
    trio.put("oversized", "kept")
    pids = trio.pids()
    huge = "x" * (32 * 1024 * 1024)
    try:
        assert trio.frontend.put("oversized", huge).error
    except grpc.RpcError as error:
        assert error.code() != grpc.StatusCode.DEADLINE_EXCEEDED
    try:
        assert not trio.server(trio.leader()).put("oversized", huge).success
    except grpc.RpcError as error:
        assert error.code() != grpc.StatusCode.DEADLINE_EXCEEDED
    assert trio.pids() == pids
    trio.expect_everywhere({"oversized": "kept"})


def test_malformed_messages_are_refused_and_logged_nowhere(trio: Cluster) -> None:
    """I2: on every method that takes an argument."""
    trio.put("malformed", "value")
    before = trio.settle()[0]
    pids = trio.pids()
    frontend, server = trio.frontend_address, trio.server_address(trio.leader())
    unfinished_tag, unfinished_text = b"\xff\xff\xff", b"\x0a\x05ab"
    for address, method, message in [
        (frontend, "/raft.FrontEnd/StartRaft", unfinished_tag),
        (frontend, "/raft.FrontEnd/StartServer", unfinished_tag),
        (frontend, "/raft.FrontEnd/Get", unfinished_text),
        (frontend, "/raft.FrontEnd/Put", unfinished_text),
        (server, "/raft.KeyValueStore/Get", unfinished_text),
        (server, "/raft.KeyValueStore/Put", unfinished_text),
        (server, "/raft.KeyValueStore/AppendEntries", unfinished_tag),
        (server, "/raft.KeyValueStore/RequestVote", unfinished_tag),
    ]:
        with pytest.raises(grpc.RpcError) as refused:
            send_raw(address, method, message)
        assert refused.value.code() != grpc.StatusCode.DEADLINE_EXCEEDED, method
    assert trio.pids() == pids
    assert _writes_between(before, trio.settle()[0]) <= 0


@pytest.mark.parametrize(
    "text", [b"a\xff\xfeb", b"a\xed\xa0\x80b"], ids=["not UTF-8", "lone surrogate"]
)
def test_invalid_unicode_is_refused_or_kept_byte_for_byte(trio: Cluster, text: bytes) -> None:
    """I1, I2: it is never acknowledged and then stored as something else."""
    trio.put("unicode", "before")
    # GetKey, StringArg: key=1. KeyValue: key=1, value=2.
    key, value = b"\x0a\x07unicode", b"\x12" + bytes([len(text)]) + text
    try:
        answer = send_raw(trio.frontend_address, "/raft.FrontEnd/Put", key + value)
        refused = messages.Reply.FromString(answer).error != ""
    except grpc.RpcError:
        refused = True
    expected = b"before" if refused else text
    assert expected in send_raw(trio.frontend_address, "/raft.FrontEnd/Get", key)
    trio.settle()
    for server in trio.ids:
        assert expected in send_raw(trio.server_address(server), "/raft.KeyValueStore/Get", key)


def test_connections_that_do_not_speak_grpc_disturb_no_other_client(trio: Cluster) -> None:
    """I2: on every port, whether they send other bytes or nothing at all."""
    pids = trio.pids()
    ports = [trio.frontend_port, *(trio.port(server) for server in trio.ids)]
    silent = [socket.create_connection(("127.0.0.1", port)) for port in ports for _ in range(10)]
    for port in ports:
        with socket.create_connection(("127.0.0.1", port), timeout=CALL_TIMEOUT_S) as connection:
            connection.sendall(b"GET / HTTP/1.1\r\n\r\n" + bytes(range(256)) * 16)
    trio.put("beside strange clients", "value")
    for connection in silent:
        connection.close()
    assert trio.pids() == pids
    trio.expect_everywhere({"beside strange clients": "value"})


# Batches: PutMany, an extension of the original contract


def test_all_writes_of_a_batch_take_effect_in_order(trio: Cluster) -> None:
    """I1: of two writes to one key, the later one counts."""
    pairs = {f"batch {text}": f"{text} of {name}" for name, text in ODD_STRINGS.items()}
    assert trio.frontend.put_many([("twice", "first"), *pairs.items(), ("twice", "second")]).ok
    trio.expect_everywhere({**pairs, "twice": "second"})


def test_a_retried_batch_is_applied_once(trio: Cluster) -> None:
    """C1: a batch is a retry when its ids, its writes and their order are the same."""
    batch = [("batch a", "1"), ("batch b", "1")]
    assert trio.frontend.put_many(batch, client=8, request=1).ok
    trio.put("batch a", "later")
    assert trio.frontend.put_many(batch, client=8, request=1).ok
    trio.expect_everywhere({"batch a": "later", "batch b": "1"})
    assert trio.frontend.put_many(batch[::-1], client=8, request=1).ok
    trio.expect_everywhere({"batch a": "1", "batch b": "1"})


def test_a_batch_with_one_bad_write_is_refused_as_a_whole(trio: Cluster) -> None:
    """I2: the error does not blame the leader, and none of the writes takes effect."""
    good = ("good write", "value")
    for wrong in ([], [good, ("", "no key")], [good, ("k" * 4097, "v")], [good] * 4097):
        reply = trio.frontend.put_many(wrong)
        assert (reply.wrong_leader, reply.error != "") == (False, True)
    malformed = send_raw(
        trio.server_address(trio.leader()), "/raft.KeyValueStore/PutMany", b"\x0a\x01\x0a"
    )
    assert not messages.GenericResponse.FromString(malformed).success
    trio.expect_everywhere({"good write": ""})
