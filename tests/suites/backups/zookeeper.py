"""A ZooKeeper follower that lags as far as the protocol allows: it repeats its responses to reads until the next sync."""

import contextlib
import socket
import socketserver
import threading
from collections.abc import Callable, Iterator

from lib.pyharness.system import HOST
from upgrade.znodes import GET_CHILDREN, GET_DATA, sized

GET_ACL, SYNC, GET_CHILDREN2 = 6, 9, 12


@contextlib.contextmanager
def lagging_server(leader: str, after_read: Callable[[bytes], None]) -> Iterator[str]:
    """Provides the endpoint. `after_read` receives the path of each `getData` before the client receives the response."""

    class Handler(socketserver.StreamRequestHandler):
        disable_nagle_algorithm = True

        def handle(self) -> None:
            responses: dict[bytes, bytes] = {}
            # A killed command resets its connections.
            with (contextlib.suppress(ConnectionError), socket.create_connection((HOST, int(leader.split(":")[1]))) as upstream,
                  upstream.makefile("rb") as replies):
                while request := self.rfile.read(int.from_bytes(self.rfile.read(4))):
                    upstream.sendall(sized(request))
                    if not (reply := replies.read(int.from_bytes(replies.read(4)))):
                        return
                    # A handshake has the upper half of the zxid 0 in this place.
                    operation = int.from_bytes(request[4:8])
                    if operation == SYNC:
                        responses.clear()
                    if operation in (GET_DATA, GET_ACL, GET_CHILDREN, GET_CHILDREN2):
                        reply = reply[:4] + responses.setdefault(request[4:], reply[4:])
                    if operation == GET_DATA:
                        after_read(request[12:-1])
                    self.wfile.write(sized(reply))

    with socketserver.ThreadingTCPServer((HOST, 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True).start()
        try:
            yield f"{HOST}:{server.server_address[1]}"
        finally:
            server.shutdown()
