"""The destinations on loopback: pypiserver, Verdaccio, Docker's registry, and a mock of GitHub's release API.

The ports are fixed, because the rehearsal has its own network namespace.
"""

from __future__ import annotations

import contextlib
import http.client
import itertools
import json
import socket
import subprocess
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

START_SECONDS_MAX = 300

Response = tuple[int, dict[str, str], bytes]


class Destination(ThreadingHTTPServer):
    """A proxy for the server on the next port. It records writes, and can inject two failures."""

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.address = f"127.0.0.1:{port}"
        self.url = f"http://{self.address}"
        # The path of each attempted write.
        self.writes: list[str] = []
        # The first write that contains this text fails, and so do all later ones.
        self.fail_from: str | None = None
        # The first read of this path after its write finds nothing, as while npm scans a package.
        self.scanned: str | None = None
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def respond(self, method: str, path: str, headers: dict[str, str], body: bytes) -> Response:
        """Return an injected failure, or else the server's response."""
        if method not in ("GET", "HEAD"):
            self.writes.append(path)
            if self.fail_from is not None and self.fail_from.encode() in path.encode() + body:
                self.fail_from = ""
                return 403, {}, b"injected failure"
        elif path == self.scanned and self.writes[-1:] == [path]:
            self.scanned = None
            return 404, {}, b""
        return self.forward(method, path, headers, body)

    def forward(self, method: str, path: str, headers: dict[str, str], body: bytes) -> Response:
        """Return the server's response."""
        connection = http.client.HTTPConnection("127.0.0.1", self.server_port + 1)
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return response.status, {name.title(): value for name, value in response.getheaders()}, response.read()

    def read(self, path: str, accept: str = "application/json") -> str:
        """Return one of the server's pages."""
        return self.forward("GET", path, {"Accept": accept}, b"")[2].decode()


class GitHub(Destination):
    """The routes that the real `gh` needs. As with immutable releases, only a draft can change."""

    def __init__(self, port: int) -> None:
        super().__init__(port)
        self.releases: dict[str, Any] = {}
        self.numbers = itertools.count(1)

    def forward(self, method: str, path: str, headers: dict[str, str], body: bytes) -> Response:
        """List, create, fill, publish or delete a release."""
        url = urlsplit(path)
        number = url.path.partition("/releases/")[2]
        result: Any
        if method == "GET" and not number:
            result = list(self.releases.values())
        elif method == "POST" and not number:
            number = str(next(self.numbers))
            own = f"{path}/{number}"
            result = {"id": int(number), "url": own, "upload_url": own, "assets": [], "author": {"type": "Bot"}}
            self.releases[number] = result = {**result, **json.loads(body)}
        elif not (result := self.releases.get(number)) or not result["draft"]:
            return 422 if result else 404, {}, b"{}"
        elif method == "POST":
            result["assets"].append({"name": parse_qs(url.query)["name"][0]})
        elif method == "PATCH":
            result.update(json.loads(body))
        elif method == "DELETE":
            del self.releases[number]
        return 200, {"Content-Type": "application/json"}, json.dumps(result).encode()


class Handler(BaseHTTPRequestHandler):
    """Passes each request to its destination."""

    server: Destination

    def log_message(self, *_: Any, **__: Any) -> None:
        """Hide the error for each connection on which podman first tries TLS."""

    def relay(self) -> None:
        """Read a whole request, and write its whole response."""
        chunks = [self.rfile.read(int(self.headers.get("Content-Length", 0)))]
        if self.headers["Transfer-Encoding"] == "chunked":
            del self.headers["Transfer-Encoding"]
            while size := int(self.rfile.readline(), 16):
                chunks.append(self.rfile.read(size))
                self.rfile.readline()
            self.rfile.readline()

        # podman sends one Accept header for each format of a manifest.
        received = {name: ", ".join(self.headers.get_all(name, [])) for name in self.headers}
        status, headers, body = self.server.respond(self.command, self.path, received, b"".join(chunks))
        headers.pop("Transfer-Encoding", None)
        self.send_response_only(status)
        for name, value in {"Content-Length": str(len(body)), **headers, "Connection": "close"}.items():
            self.send_header(name, value)
        # After one upload fails, `gh` cancels the others.
        with contextlib.suppress(ConnectionError):
            self.end_headers()
            self.wfile.write(body)

    do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = do_DELETE = relay  # noqa: N815


PYPI, NPM, IMAGES, GITHUB = Destination(8010), Destination(8020), Destination(8030), GitHub(8040)


def start(work: Path, other_wheels: Path) -> None:
    """Start the three servers, which end with the PID namespace."""
    (work / "pypi").mkdir()
    verdaccio = {
        "storage": "npm",
        "max_body_size": "200mb",
        "web": {"enable": False},
        "packages": {"**": {"access": "$all", "publish": "$all"}},
    }
    registry = {"version": 0.1, "storage": {"filesystem": {"rootdirectory": str(work / "images")}}}
    (work / "npm.yaml").write_text(json.dumps(verdaccio))
    (work / "images.yaml").write_text(json.dumps({**registry, "http": {"addr": "127.0.0.1:8031"}}))

    open_index = ["--interface=127.0.0.1", "--authenticate=.", "--passwords=.", "--disable-fallback"]
    commands = {
        8011: ["pypi-server", "run", "--port=8011", *open_index, "pypi", str(other_wheels)],
        8021: ["verdaccio", "--listen=127.0.0.1:8021", "--config=./npm.yaml"],
        8031: ["docker-registry", "serve", "images.yaml"],
    }
    for port, command in commands.items():
        log = work / f"{port}.log"
        server = subprocess.Popen(command, cwd=work, stdout=log.open("w"), stderr=subprocess.STDOUT)
        deadline = time.monotonic() + START_SECONDS_MAX
        while socket.socket().connect_ex(("127.0.0.1", port)) != 0:
            if server.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"rehearsal: {command[0]} did not start:\n{log.read_text()}")
            time.sleep(0.1)
