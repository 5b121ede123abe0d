"""The TCP link through which other stores reach a store. Clients and the operator bypass it."""

import contextlib
import select
import socket
import threading
import time
from collections.abc import Callable

from lib.pyharness.system import HOST

POLL_S = 0.2


class Relay:
    def __init__(self, target: Callable[[], str]) -> None:
        self.target = target
        self.listener = socket.create_server((HOST, 0))
        self.address = f"{HOST}:{self.listener.getsockname()[1]}"
        # A cut link closes all connections.
        self.is_cut = False
        # Data waits while it contains this text, and `caught` then records the text.
        self.held = b""
        self.caught: set[bytes] = set()
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        # `close` ends the loop with an error.
        with contextlib.suppress(OSError), self.listener:
            while True:
                threading.Thread(target=self.forward, args=(self.listener.accept()[0],), daemon=True).start()

    def forward(self, client: socket.socket) -> None:
        port = int(self.target().split(":")[1])
        # Either side may be killed at any time.
        with contextlib.suppress(OSError), client, socket.create_connection((HOST, port)) as server:
            other = {client: server, server: client}
            for end in other:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while not self.is_cut:
                for end in select.select(list(other), [], [], POLL_S)[0]:
                    data = end.recv(1 << 16)
                    while (held := self.held) and held in data and not self.is_cut:
                        self.caught.add(held)
                        time.sleep(0.01)
                    if not data or self.is_cut:
                        return
                    other[end].sendall(data)

    def close(self) -> None:
        self.is_cut = True
        self.listener.shutdown(socket.SHUT_RDWR)
