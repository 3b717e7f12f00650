"""Three members on free ports of loopback, started with etcd's flags."""

import json
import os
import socket
import subprocess
import tempfile
import time
import urllib.request


def until(check, seconds=20):
    end = time.time() + seconds
    while True:
        try:
            return check()
        except (LookupError, OSError):
            if time.time() > end:
                raise
            time.sleep(0.2)


def status(url):
    return json.load(urllib.request.urlopen(url + "/v3/maintenance/status", b"{}", timeout=2))


def free_urls(count):
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    urls = [f"http://127.0.0.1:{each.getsockname()[1]}" for each in sockets]
    for each in sockets:
        each.close()
    return urls


class Members:
    def __init__(self, program, *flags, env=None, stderr=subprocess.DEVNULL):
        self.folder = tempfile.TemporaryDirectory()
        urls = free_urls(6)
        self.urls, peers = urls[:3], urls[3:]
        command = [os.path.abspath(program)] + ([] if os.path.basename(program) == "etcd" else ["etcd"])
        cluster = ",".join(f"m{n}={peer}" for n, peer in enumerate(peers))
        self.processes = [
            subprocess.Popen(
                [
                    *command,
                    "--name",
                    f"m{n}",
                    "--listen-client-urls",
                    url,
                    "--advertise-client-urls",
                    url,
                    "--listen-peer-urls",
                    peer,
                    "--initial-advertise-peer-urls",
                    peer,
                    "--initial-cluster",
                    cluster,
                    *flags,
                ],
                cwd=self.folder.name,
                stdout=subprocess.DEVNULL,
                stderr=stderr,
                env=env,
            )
            for n, (url, peer) in enumerate(zip(self.urls, peers, strict=True))
        ]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for process in self.processes:
            process.kill()
            process.wait()
        self.folder.cleanup()

    def leader(self):
        """Returns the URL and the pid of the leader. Raises LookupError or OSError until all members are ready."""
        for url in self.urls:
            urllib.request.urlopen(url + "/readyz", timeout=2)
        for url, process in zip(self.urls, self.processes, strict=True):
            answer = status(url)
            if answer.get("leader") == answer["header"]["member_id"]:
                return url, process.pid
        raise LookupError("no leader")
