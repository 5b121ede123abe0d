"""A process that relays the traffic between nodes. Each argument has the form `LISTEN=TARGET`.

Each line of standard input lists the hosts to isolate, and is acknowledged with an empty line. A node connects from its own
host. The data of an isolated host is held and delivered late, as with TCP.
"""

import contextlib
import socket
import sys
import threading

isolated: set[str] = set()
changed = threading.Condition()


def address(text: str) -> tuple[str, int]:
    host, port = text.split(":")
    return host, int(port)


def copy(source: socket.socket, sink: socket.socket, hosts: set[str]) -> None:
    with contextlib.suppress(OSError):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(1 << 16):
            if isolated:
                with changed:
                    changed.wait_for(lambda: not hosts & isolated)
            sink.sendall(data)
    with contextlib.suppress(OSError):
        sink.shutdown(socket.SHUT_RDWR)


def accept(listener: socket.socket, target: tuple[str, int]) -> None:
    while True:
        near, (host, _) = listener.accept()
        try:
            far = socket.create_connection(target)
        except OSError:
            near.close()
            continue
        for ends in ((near, far), (far, near)):
            threading.Thread(target=copy, args=(*ends, {host, target[0]}), daemon=True).start()


if __name__ == "__main__":
    for route in sys.argv[1:]:
        listen, node = map(address, route.split("="))
        threading.Thread(target=accept, args=(socket.create_server(listen), node), daemon=True).start()
    for line in sys.stdin:
        with changed:
            isolated = set(line.split())
            changed.notify_all()
        print(flush=True)
