"""The contract suite: checks RaftKV from outside, through gRPC, processes, ports and files.

`make test` runs it together with all other tests, and installs what it needs in .venv/. After that:

    .venv/bin/python -m pytest tests/python                 the whole suite
    .venv/bin/python -m pytest tests/python -k election     tests with "election" in their name

The clients are compiled from contract.proto, the API that the first users know. What it says must
never change. Each docstring begins with the rules of src/RULES.md that the test covers, if any.

The suite builds dist/raftkv, and starts it in temporary directories, with ports of their own. A failed
test prints the last lines of all logs and keeps its directory.
"""

from __future__ import annotations

import os

# Set before gRPC is loaded: no hooks into fork(), and no log lines about lost connections.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
os.environ.setdefault("GRPC_VERBOSITY", "NONE")

import signal
import subprocess
from collections.abc import Callable, Generator, Iterator

import pytest

from cluster import EXECUTABLE, Cluster

_CLUSTER = pytest.StashKey[Cluster]()
_FAILED = pytest.StashKey[bool]()


class ClusterFactory:
    """Creates clusters, one at a time. `shared` saves most tests the start of a frontend."""

    def __init__(self) -> None:
        self._shared: Cluster | None = None

    def shared(self) -> Cluster:
        """Returns a cluster whose frontend runs, and perhaps the servers of the test before."""
        if self._shared is None:
            self._shared = self.create()
        if not self._shared.frontend_runs():
            self._shared.start_frontend()
        return self._shared

    def create(self, **settings: str | None) -> Cluster:
        """Returns a cluster in a new directory with these settings in config.ini; nothing runs."""
        return Cluster(settings)

    def discard(self, cluster: Cluster, keep_files: bool = False) -> None:
        """Ends every process of the cluster."""
        if cluster is self._shared:
            self._shared = None
        cluster.close(keep_files)

    def close(self) -> None:
        """Ends the shared cluster."""
        if self._shared is not None:
            self.discard(self._shared)


@pytest.fixture(scope="session")
def factory() -> Iterator[ClusterFactory]:
    """Creates the clusters of this session."""
    factory = ClusterFactory()
    yield factory
    factory.close()


@pytest.fixture
def cluster(request: pytest.FixtureRequest, factory: ClusterFactory) -> Iterator[Cluster]:
    """A running frontend. The test must call start_raft to get a fresh cluster."""
    cluster = request.node.stash[_CLUSTER] = factory.shared()
    yield cluster
    cluster.resume_all()
    if request.node.stash.get(_FAILED, False):
        factory.discard(cluster, keep_files=True)


@pytest.fixture
def trio(cluster: Cluster) -> Cluster:
    """Three running servers with a leader.

    Tests share them, with all data: use keys of your own. Starting a cluster takes longer than most
    tests, so there is a fresh one only after a test that has left servers dead or added some.
    """
    if cluster.size != 3 or sorted(cluster.pids()) != [0, 1, 2]:
        cluster.start_raft(3)
    return cluster


@pytest.fixture
def new_cluster(
    request: pytest.FixtureRequest, factory: ClusterFactory
) -> Iterator[Callable[..., Cluster]]:
    """Creates one cluster in an empty directory; the test starts its frontend.

    Keyword arguments are settings of config.ini. None leaves a key out.
    """

    def create(**settings: str | None) -> Cluster:
        cluster = request.node.stash[_CLUSTER] = factory.create(**settings)
        return cluster

    yield create
    factory.discard(request.node.stash[_CLUSTER], request.node.stash.get(_FAILED, False))


def pytest_sessionstart() -> None:
    """Builds the executable from the present sources, and lets SIGTERM end the session in order."""
    signal.signal(signal.SIGTERM, lambda *_: pytest.exit("terminated", returncode=1))
    # Without the flags of a make that runs the tests, such as -B.
    env = {**os.environ, "MAKEFLAGS": ""}
    if subprocess.run(["make", "-s", "build"], cwd=EXECUTABLE.parents[1], env=env, check=False).returncode:
        pytest.exit("make build has failed", returncode=1)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Adds the logs of the cluster to the report of a failed test."""
    report = yield
    if report.failed:
        item.stash[_FAILED] = True
        cluster = item.stash.get(_CLUSTER, None)
        if cluster is not None:
            report.sections.append((f"logs in {cluster.directory}", cluster.logs()))
    return report
