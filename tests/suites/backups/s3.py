"""The S3 server of a seed. It has the real clock, so a proxy signs each request again with the real time."""

import contextlib
import hashlib
import hmac
import http.client
import http.server
import pathlib
import signal
import socket
import threading
import time
import urllib.parse
from collections.abc import Iterator

from lib.pyharness.cluster import REQUEST_TIMEOUT_S
from lib.pyharness.system import HOST, System, free_ports

USER, SECRET = "user", "secret"


class S3Server(System):
    STOP_SIGNAL = signal.SIGKILL

    def __init__(self, directory: pathlib.Path, program: pathlib.Path) -> None:
        super().__init__("s3", directory)
        self.program, self.port = program, free_ports(1)[0]
        self.bucket = self.directory / "objects/bucket"

    def start(self) -> None:
        self.bucket.mkdir(parents=True)
        command = [str(self.program), "--port", f"{HOST}:{self.port}", "posix", str(self.bucket.parent)]
        self.wait_until(self.listens, self.spawn("s3", command, {"ROOT_ACCESS_KEY": USER, "ROOT_SECRET_KEY": SECRET}))

    def listens(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((HOST, self.port)) == 0


def sign(method: str, target: str, headers: dict[str, str]) -> None:
    """Replaces the date and the signature (AWS Signature Version 4)."""
    headers["x-amz-date"] = now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    path, _, query = target.partition("?")
    query = urllib.parse.urlencode(sorted(urllib.parse.parse_qsl(query, keep_blank_values=True)), quote_via=urllib.parse.quote)
    names = sorted(name for name in headers if name.startswith(("host", "x-amz-", "content-md5", "content-type")))
    request = "\n".join([method, path, query, *(f"{name}:{headers[name]}" for name in names), "", ";".join(names),
                         headers["x-amz-content-sha256"]])
    scope, key = f"{now[:8]}/us-east-1/s3/aws4_request", f"AWS4{SECRET}".encode()
    for text in (*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(request.encode()).hexdigest()}"):
        key = hmac.digest(key, text.encode(), "sha256")
    headers["authorization"] = (f"AWS4-HMAC-SHA256 Credential={USER}/{scope}, SignedHeaders={';'.join(names)}, "
                                f"Signature={key.hex()}")


@contextlib.contextmanager
def signing_proxy(server: S3Server) -> Iterator[dict[str, str]]:
    """Provides the environment of a client."""

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def handle(self) -> None:
            # A killed command resets its connections.
            with contextlib.suppress(ConnectionError):
                super().handle()

        def forward(self) -> None:
            headers = {name.lower(): value for name, value in self.headers.items()}
            length = int(headers.get("content-length", 0))
            if len(body := self.rfile.read(length)) < length:
                return
            sign(self.command, self.path, headers)
            with contextlib.closing(http.client.HTTPConnection(HOST, server.port, REQUEST_TIMEOUT_S)) as connection:
                connection.request(self.command, self.path, body or None, headers)
                response = connection.getresponse()
                body = response.read()
            self.send_response_only(response.status)
            for name, value in response.getheaders():
                if name.lower() not in ("transfer-encoding", "content-length"):
                    self.send_header(name, value)
            self.send_header("content-length", response.getheader("content-length", str(len(body))))
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward

    with http.server.ThreadingHTTPServer((HOST, 0), Handler) as proxy:
        proxy.socket.listen(socket.SOMAXCONN)
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        try:
            yield {"AWS_ACCESS_KEY_ID": USER, "AWS_SECRET_ACCESS_KEY": SECRET, "AWS_ALLOW_HTTP": "true",
                   "AWS_ENDPOINT": f"http://{HOST}:{proxy.server_port}"}
        finally:
            proxy.shutdown()
