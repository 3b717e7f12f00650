"""Starts the clusters of all Python programs in tests/, on free ports of loopback.

A `Deployment` is a frontend of RaftKV, which starts its servers. `Members` are three processes of RaftKV or etcd
with etcd's flags. The benchmarks run without .venv, so this needs only the standard library.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Mapping
from pathlib import Path
from typing import Any, TypeVar

from configuration import ReservedPorts, write_configuration
from processes import find_process, is_alive, kill_all_in, processes_in, send, server_pids
from waiting import DEADLINE_S, wait_until

_MAX_SERVERS = 9
_TAIL_LINES = 40
# The preface of a client, with an empty SETTINGS frame.
_HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0])

Self = TypeVar("Self", bound="Launcher")


class Launcher:
    """Owns consecutive ports, a new directory, and every process that runs in that directory."""

    is_detached = False
    """Whether processes get a session of their own, where Ctrl-C in the terminal does not reach them."""

    def __init__(self, port_count: int) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="raftkv-")).resolve()
        self._ports = ReservedPorts(port_count)
        self._children: list[subprocess.Popen[bytes]] = []

    def __enter__(self: Self) -> Self:
        # By default, SIGTERM ends Python without leaving the block, and the processes would stay.
        signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def spawn(self, command: list[str], log: Path, env: Mapping[str, str] | None = None) -> subprocess.Popen[bytes]:
        """Starts a process that appends its output to `log`. `env` adds to the environment."""
        with open(log, "ab") as output:
            child = subprocess.Popen(
                command,
                cwd=self.directory,
                env={**os.environ, **(env or {})},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                start_new_session=self.is_detached,
            )
        self._children.append(child)
        return child

    def close(self, keep_files: bool = False) -> None:
        """Kills every process, also stopped ones, and releases the ports."""
        kill_all_in(self.directory)
        for child in self._children:
            child.wait(timeout=DEADLINE_S)
        self._ports.release()
        if not keep_files:
            shutil.rmtree(self.directory)


class Members(Launcher):
    """Three members with etcd's flags. `program` is RaftKV, unless its name is etcd."""

    def __init__(self, program: str | Path) -> None:
        super().__init__(6)
        self._command = [os.path.abspath(program)] + ([] if Path(program).name == "etcd" else ["etcd"])
        urls = [f"http://127.0.0.1:{self._ports.first + n}" for n in range(6)]
        self.urls = urls[:3]
        self._peer_urls = urls[3:]
        self.log = self.directory / "members.log"

    @property
    def pids(self) -> list[int]:
        """In the order of `urls`."""
        return [child.pid for child in self._children]

    def start(self, *flags: str, env: Mapping[str, str] | None = None) -> int:
        """Starts the members, waits until all are ready, and returns the index of the leader."""
        cluster = ",".join(f"m{n}={peer}" for n, peer in enumerate(self._peer_urls))
        for n, (url, peer) in enumerate(zip(self.urls, self._peer_urls, strict=True)):
            command = [*self._command, "--name", f"m{n}", "--initial-cluster", cluster]
            command += ["--listen-client-urls", url, "--advertise-client-urls", url]
            command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
            self.spawn([*command, *flags], self.log, env)
        # Frequent probes would warm up members whose first seconds are measured.
        return wait_until("the members are ready, and one leads", self._ready_leader, poll_s=0.2)

    def revision(self) -> int:
        """Returns the highest revision among the members."""
        return max(self.revisions())

    def revisions(self) -> list[int]:
        """Returns the revision of each member."""
        return [int(_status(url)["header"]["revision"]) for url in self.urls]

    def _ready_leader(self) -> int | None:
        assert all(child.poll() is None for child in self._children), f"a member ended:\n{_tail(self.log)}"
        try:
            for url in self.urls:
                urllib.request.urlopen(url + "/readyz", timeout=2).close()
            for n, status in enumerate(map(_status, self.urls)):
                if status.get("leader") == status["header"]["member_id"]:
                    return n
        except OSError:
            pass  # A member does not listen yet, or is not ready.
        return None


class Deployment(Launcher):
    """A frontend and its servers. `settings` change config.ini, and None leaves a key out."""

    def __init__(self, program: Path, settings: Mapping[str, str | None]) -> None:
        super().__init__(1 + _MAX_SERVERS)
        self.program = os.path.abspath(program)
        self.frontend_port = int(settings.get("port") or self._ports.first)
        self.base_port = int(settings.get("base_port") or self._ports.first + 1)
        ports = {"port": str(self.frontend_port), "base_port": str(self.base_port)}
        write_configuration(self.directory, {**ports, **settings})
        state_path = settings.get("persistent_state_path") or "raft_state"
        # Files written for older versions may say "memory", which means the default.
        self.state_directory = self.directory / ("raft_state" if state_path == "memory" else state_path)
        self._frontend_log = self.directory / "frontend.log"
        self._frontend_process: subprocess.Popen[bytes] | None = None

    # The frontend

    @property
    def frontend_address(self) -> str:
        """Where the frontend listens."""
        return f"127.0.0.1:{self.frontend_port}"

    @property
    def frontend_pid(self) -> int:
        """The pid of the running frontend."""
        assert self._frontend_process is not None, "no frontend was started"
        return self._frontend_process.pid

    def frontend_runs(self) -> bool:
        """Returns whether the frontend that was started last is alive."""
        return self._frontend_process is not None and self._frontend_process.poll() is None

    def start_frontend(self, *flags: str) -> None:
        """Starts a frontend and waits until it serves."""
        self._frontend_process = self.spawn_frontend(*flags)

        def serves() -> bool:
            assert self.frontend_runs(), f"the frontend ended:\n{self.frontend_output()}"
            return _answers_http2(self.frontend_port)

        wait_until(f"the frontend serves on port {self.frontend_port}", serves)

    def spawn_frontend(self, *flags: str) -> subprocess.Popen[bytes]:
        """Starts a frontend without waiting for it. Its output goes to frontend.log."""
        return self.spawn([self.program, *flags], self._frontend_log)

    def stop_frontend(self, how: signal.Signals = signal.SIGTERM) -> None:
        """Signals the frontend and waits until it has ended."""
        process = self._frontend_process
        if process is not None and process.poll() is None:
            process.send_signal(how)
            try:
                process.wait(timeout=DEADLINE_S)
            except subprocess.TimeoutExpired:
                raise AssertionError(f"the frontend still runs after {how.name}") from None

    def frontend_output(self) -> str:
        """Returns everything that frontends in this directory have printed."""
        if not self._frontend_log.exists():
            return ""
        return self._frontend_log.read_text(encoding="utf-8", errors="replace")

    # The servers

    def port(self, server: int) -> int:
        """Returns the TCP port of the server."""
        return self.base_port + server

    def server_address(self, server: int) -> str:
        """Returns where the server listens."""
        return f"127.0.0.1:{self.port(server)}"

    def pids(self) -> dict[int, list[int]]:
        """Returns the pids of the living servers, by server id."""
        return server_pids(self.directory)

    def pid(self, server: int) -> int:
        """Returns the pid of a running server; fails unless it is exactly one process."""
        pids = self.pids().get(server, [])
        assert len(pids) == 1, f"server {server} runs as {len(pids)} processes: {pids}"
        return pids[0]

    def kill(self, *servers: int) -> None:
        """Sends SIGKILL to all of the servers at once, and waits until they have ended."""
        pids = [self.pid(server) for server in servers]
        for pid in pids:
            send(pid, signal.SIGKILL)
        wait_until(f"servers {servers} have ended", lambda: not any(map(is_alive, pids)))

    def pause(self, *servers: int) -> None:
        """Sends SIGSTOP: the servers keep their connections and do not respond."""
        for server in servers:
            pid = self.pid(server)
            send(pid, signal.SIGSTOP)

            def stopped(pid: int = pid) -> bool:
                process = find_process(pid)
                return process is not None and process.state == "T"

            wait_until(f"server {server} is stopped", stopped)

    def resume(self, *servers: int) -> None:
        """Sends SIGCONT."""
        for server in servers:
            send(self.pid(server), signal.SIGCONT)

    def resume_all(self) -> None:
        """Sends SIGCONT to every stopped process."""
        for process in processes_in(self.directory):
            if process.state == "T":
                send(process.pid, signal.SIGCONT)

    def logs(self) -> str:
        """Returns the last lines that the frontend and the servers have printed."""
        files = [self._frontend_log, *sorted(self.state_directory.glob("server_*.log"))]
        return "\n".join(_tail(file) for file in files if file.exists())


def _answers_http2(port: int) -> bool:
    try:
        with socket.create_connection(("127.0.0.1", port), timeout=0.5) as connection:
            connection.sendall(_HTTP2_PREFACE)
            return connection.recv(1024) != b""
    except OSError:
        return False


def _status(url: str) -> dict[str, Any]:
    with urllib.request.urlopen(url + "/v3/maintenance/status", b"{}", timeout=10) as response:
        return json.load(response)


def _tail(file: Path) -> str:
    lines = file.read_text(encoding="utf-8", errors="replace").splitlines()[-_TAIL_LINES:]
    return "\n".join([f"--- {file.name}, the last {len(lines)} lines", *lines])
