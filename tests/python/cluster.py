"""One cluster under test: a deployment, and the gRPC clients that call it."""

from __future__ import annotations

import signal
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc

from clients import FrontEndClient, ServerClient, State
from launcher import Deployment
from waiting import wait_until

EXECUTABLE = Path(__file__).resolve().parents[2] / "dist" / "raftkv"


class Cluster(Deployment):
    """A deployment of dist/raftkv that is driven through the contract."""

    # Ctrl-C in the terminal reaches only pytest, which then ends the processes.
    is_detached = True

    def __init__(self, settings: Mapping[str, str | None]) -> None:
        super().__init__(EXECUTABLE, settings)
        self.size = 0
        """Servers of the last StartRaft; 0 before it."""
        self._frontend_client: FrontEndClient | None = None
        self._server_clients: dict[int, ServerClient] = {}

    # The frontend

    @property
    def frontend(self) -> FrontEndClient:
        """A client of the running frontend."""
        assert self._frontend_client is not None, "no frontend was started"
        return self._frontend_client

    def start_frontend(self, *flags: str) -> None:
        super().start_frontend(*flags)
        self._frontend_client = FrontEndClient(self.frontend_address)

    def stop_frontend(self, how: signal.Signals = signal.SIGTERM) -> None:
        self._forget_frontend()
        super().stop_frontend(how)

    # The servers

    @property
    def ids(self) -> range:
        """The ids of the cluster's servers."""
        return range(self.size)

    def start_raft(self, size: int) -> None:
        """Replaces the cluster by a fresh one of `size` servers, and waits for its leader."""
        self._forget_connections()
        reply = self.frontend.start_raft(size)
        assert reply.ok, f"StartRaft({size}) answered {reply}"
        self.size = size

    def start_server(self, server: int) -> None:
        """Starts one server with its files, and waits until it answers."""
        reply = self.frontend.start_server(server)
        assert reply.ok, f"StartServer({server}) answered {reply}"
        self.server(server).ping()

    def start_servers(self, servers: Iterable[int]) -> None:
        """Starts several servers at the same time."""
        ids = list(servers)
        with ThreadPoolExecutor(len(ids)) as threads:
            list(threads.map(self.start_server, ids))

    def server(self, server: int) -> ServerClient:
        """Returns a client of the server."""
        client = self._server_clients.get(server)
        if client is None:
            client = ServerClient(self.server_address(server))
            self._server_clients[server] = client
        return client

    def kill(self, *servers: int) -> None:
        super().kill(*servers)
        for server in servers:
            self._forget_connection(server)

    # Raft state

    def states(self, among: Iterable[int] | None = None) -> dict[int, State]:
        """Returns the states of the servers that respond."""
        ids = self.ids if among is None else among
        found = {server: self.server(server).state_if_reachable() for server in ids}
        return {server: state for server, state in found.items() if state is not None}

    def leader(self, among: Iterable[int] | None = None) -> int:
        """Waits until exactly one of the servers is leader, and returns its id."""
        return self.leader_and_term(among)[0]

    def leader_and_term(self, among: Iterable[int] | None = None) -> tuple[int, int]:
        """Like `leader`, but also returns the term of that leadership, from the same answer."""
        ids = list(self.ids if among is None else among)

        def only_leader() -> tuple[int, int] | None:
            states = self.states(ids).items()
            leaders = [(server, state.term) for server, state in states if state.is_leader]
            return leaders[0] if len(leaders) == 1 else None

        return wait_until(f"one leader among {ids}", only_leader)

    def followers(self) -> list[int]:
        """Returns every server but the leader."""
        return self.others(self.leader())

    def others(self, server: int) -> list[int]:
        """Returns every server but this one."""
        return [other for other in self.ids if other != server]

    # Reading and writing

    def put(self, key: str, value: str, client: int = 0, request: int = 0) -> None:
        """Writes through the frontend, and fails unless the write is acknowledged."""
        reply = self.frontend.put(key, value, client, request)
        assert reply.ok, f"Put({key[:40]!r}) answered {reply}"

    def put_all(self, pairs: Mapping[str, str]) -> None:
        """Writes each pair through the frontend, one after the other."""
        for key, value in pairs.items():
            self.put(key, value)

    def get(self, key: str) -> str:
        """Reads through the frontend."""
        reply = self.frontend.get(key)
        assert reply.ok, f"Get({key[:40]!r}) answered {reply}"
        return reply.value

    def put_on_leader(self, key: str, value: str, client: int = 0, request: int = 0) -> int:
        """Writes directly to the leader, and returns its id."""

        def accepted() -> int | None:
            leader = self.leader()
            try:
                done = self.server(leader).put(key, value, client, request)
            except grpc.RpcError:
                return None
            return leader if done.success else None

        return wait_until(f"a leader accepts {key[:40]!r}", accepted)

    def expect_everywhere(
        self, pairs: Mapping[str, str], among: Iterable[int] | None = None
    ) -> None:
        """Waits until all servers have applied the same log, which includes all `pairs`.

        Settling is not enough: servers that have just started agree on having applied nothing yet.
        """
        ids = list(self.ids if among is None else among)
        self.settle(ids)
        for server in ids:
            wait_until(f"server {server} has all pairs", lambda: not self.differing(server, pairs))

    def settle(self, among: Iterable[int] | None = None) -> dict[int, State]:
        """Waits until all servers are in the same term, with one leader, and have applied all entries."""
        ids = list(self.ids if among is None else among)

        def settled() -> dict[int, State] | None:
            states = self.states(ids)
            if len(states) < len(ids) or sum(s.is_leader for s in states.values()) != 1:
                return None
            same = {(s.term, s.commit_index, s.last_applied) for s in states.values()}
            done = len(same) == 1 and all(s.commit_index == s.last_applied for s in states.values())
            return states if done else None

        return wait_until(f"servers {ids} agree", settled)

    def expect_on(self, server: int, pairs: Mapping[str, str]) -> None:
        """Fails unless the server has applied all `pairs`."""
        wrong = self.differing(server, pairs)
        shown = {key: (pairs[key][:40], found[:40]) for key, found in list(wrong.items())[:5]}
        assert not wrong, f"server {server}: {len(wrong)} of {len(pairs)} keys differ: {shown}"

    def differing(self, server: int, pairs: Mapping[str, str]) -> dict[str, str]:
        """Returns the applied values of one server that differ from `pairs`."""
        client = self.server(server)
        return {key: found for key in pairs if (found := client.get(key)) != pairs[key]}

    # Shutdown

    def close(self, keep_files: bool = False) -> None:
        self._forget_frontend()
        self._forget_connections()
        super().close(keep_files)

    def _forget_frontend(self) -> None:
        if self._frontend_client is not None:
            self._frontend_client.close()
            self._frontend_client = None

    def _forget_connection(self, server: int) -> None:
        client = self._server_clients.pop(server, None)
        if client is not None:
            client.close()

    def _forget_connections(self) -> None:
        for server in list(self._server_clients):
            self._forget_connection(server)
