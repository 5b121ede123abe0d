"""Mutual TLS, users, permissions and limits."""

import asyncio
import contextlib
import json
import ssl
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

import caucus
from caucus import AsyncClient, Client, ClientOptions
from cluster import HOST, TIMEOUT, Cluster, run
from test_programs import output

PASSWORD = "pä:ss word"


@pytest.fixture(scope="module")
def certs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("certs")
    assert run("cert", "--dir", directory, "--client", "root").returncode == 0
    return directory


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory, certs: Path) -> Iterator[Cluster]:
    with contextlib.closing(Cluster(tmp_path_factory.mktemp("secure"), 1, certs)) as cluster:
        cluster.heal()
        cluster.command("user", "set", "root", "--roles", "root", "--new-password", PASSWORD)
        for name, limits in (("ann", []), ("guest", ["--requests-per-s=2"])):
            cluster.command(
                "role", "set", name, "--readwrite=/app/", "--readwrite=/@lock/app/", "--readwrite=/@config/app/", *limits
            )
            cluster.command("user", "set", name, "--roles", name, "--new-password", PASSWORD)
        cluster.command("auth", "enable")
        yield cluster


@pytest.fixture
def tls(certs: Path) -> ClientOptions:
    return {"ca": certs / "ca.crt", "cert": certs / "client.crt", "key": certs / "client.key", "timeout": TIMEOUT}


def test_a_certificate_identifies_a_user(secure: Cluster, tls: ClientOptions) -> None:
    with Client(secure.endpoints, **tls) as client:
        client.put("/anywhere", 1)


def test_certificates_with_the_defaults_of_openssl_are_accepted(tmp_path: Path) -> None:
    def create(name: str, *options: str) -> None:
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc", "-keyout", f"{name}.key"]
        command = ["openssl", "req", "-x509", *key, "-subj", f"/CN={name}", "-out", f"{name}.crt", *options]
        subprocess.run(command, cwd=tmp_path, check=True, capture_output=True)

    create("ca")
    for name in ("node", "client"):
        extensions = ["-addext", "basicConstraints=CA:FALSE", "-addext", f"subjectAltName=IP:{HOST}"]
        create(name, "-CA", "ca.crt", "-CAkey", "ca.key", *extensions)
    with contextlib.closing(Cluster(tmp_path, 1, tmp_path)) as cluster:
        cluster.heal()
        with Client(
            cluster.endpoints, ca=tmp_path / "ca.crt", cert=tmp_path / "client.crt", key=tmp_path / "client.key"
        ) as client:
            client.put("/a", 1)


def test_tls_failures_are_reported(secure: Cluster, certs: Path) -> None:
    with Client(secure.endpoints) as client, pytest.raises(caucus.TLSError, match="certificate verify failed"):
        client.get("/app/a")
    with Client(secure.endpoints, ca=certs / "ca.crt", timeout=1) as client, pytest.raises(caucus.TransportError):
        client.get("/app/a")
    with pytest.raises(ValueError, match="require https"):
        Client(secure.endpoints[0].replace("https", "http"), ca=certs / "ca.crt")


def test_renewed_files_apply_once_they_match(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("caucus._options._CHECK_INTERVAL", 0)
    used, renewed = tmp_path / "used", tmp_path / "renewed"
    for directory in (used, renewed):
        assert run("cert", "--dir", directory).returncode == 0
    with contextlib.closing(Cluster(tmp_path, 1, used)) as cluster:
        cluster.heal()
        tls: ClientOptions = {
            "ca": used / "ca.crt",
            "cert": used / "client.crt",
            "key": used / "client.key",
            "timeout": TIMEOUT,
        }
        with Client(cluster.endpoints, **tls) as client:
            (renewed / "client.crt").replace(used / "client.crt")
            assert [client.increment("/count") for _ in range(2)] == [1, 2]
            assert caplog.text.count("keeping the current certificates") == 1
            cluster.kill(0)
            for file in list(renewed.iterdir()):
                file.replace(used / file.name)
            cluster.heal()
            assert client.increment("/count") == 3


def test_a_late_gevent_patch_keeps_certificates_verified(secure: Cluster, certs: Path, tmp_path: Path) -> None:
    """A preloading server creates the client before its worker applies the patch."""
    assert run("cert", "--dir", tmp_path).returncode == 0
    program = """
        import warnings
        identity = {"cert": f"{sys.argv[2]}/client.crt", "key": f"{sys.argv[2]}/client.key"}
        trusting, distrusting = (caucus.Client(URL, ca=f"{folder}/ca.crt", **identity) for folder in sys.argv[2:])

        def worker():
            import gevent.monkey
            with warnings.catch_warnings(action="ignore"):
                gevent.monkey.patch_all()
            print(trusting.get("/none"), error_of(lambda: distrusting.get("/none")).partition(":")[0])

        trusting.get("/none")
        in_child(worker)
        worker()
    """
    assert output(secure, program, "", str(certs), str(tmp_path)) == ["None TLSError"] * 2


def test_a_user_works_within_its_prefixes(secure: Cluster, tls: ClientOptions) -> None:
    tls |= {"user": "ann", "password": PASSWORD}

    async def main() -> None:
        async with AsyncClient(secure.endpoints, **tls) as client, client.lock("app") as lock, client.watch("/app/") as watch:
            done = await client.transact([lock.fence], [caucus.txn.put("/app/a", 1)])
            assert (await watch.next(TIMEOUT)).revision == done.revision
            for denied in (client.put("/other", 1), client.watch("/other"), client.lock("other")):
                with pytest.raises(caucus.PermissionDeniedError):
                    await denied

    asyncio.run(main())


def test_a_version_names_its_user(secure: Cluster, tls: ClientOptions) -> None:
    tls |= {"user": "ann", "password": PASSWORD}
    with Client(secure.endpoints, **tls) as client:
        client.config.put("app/limit", 1, author="someone else")
        assert [(entry.user, entry.author) for entry in client.config.history("app/limit")] == [("ann", "someone else")]


def test_streams_and_waits_authenticate_again(secure: Cluster, tls: ClientOptions) -> None:
    secure.command("user", "set", "bob", "--roles", "ann", "--new-password", PASSWORD)
    bob: ClientOptions = tls | {"user": "bob", "password": PASSWORD}

    async def main() -> None:
        async with (
            AsyncClient(secure.endpoints, **tls) as root,
            AsyncClient(secure.endpoints, **bob) as client,
            client.watch("/app/again") as watch,
        ):

            async def wait_for_the_lock() -> None:
                async with client.lock("app", wait=TIMEOUT):
                    pass

            async with root.lock("app"), root.watch("/@lock/app/") as queue:
                waiter = asyncio.create_task(wait_for_the_lock())
                await queue.next(TIMEOUT)
                secure.command("user", "set", "bob", "--new-password", "new", "--keep-old-password", "1h")
                await root.put("/app/again", 1)
            assert [change.key for change in (await watch.next(TIMEOUT)).changes] == ["/app/again"]
            await waiter
            secure.command("user", "delete", "bob")
            await root.put("/app/again", 2)
            with pytest.raises(caucus.AuthenticationError):
                await watch.next(TIMEOUT)

    asyncio.run(main())


def test_a_wrong_password_is_rejected(secure: Cluster, tls: ClientOptions) -> None:
    tls |= {"user": "ann", "password": "wrong"}
    with Client(secure.endpoints, **tls) as client, pytest.raises(caucus.AuthenticationError):
        client.get("/app/a")


def test_a_token_identifies_a_user(secure: Cluster, certs: Path, tls: ClientOptions) -> None:
    context = ssl.create_default_context(cafile=certs / "ca.crt")
    assert ssl.VERIFY_X509_STRICT in context.verify_flags
    context.load_cert_chain(certs / "client.crt", certs / "client.key")
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    credentials = json.dumps({"user": "ann", "password": PASSWORD}).encode()
    with opener.open(f"{secure.endpoints[0]}/v1/auth/token", credentials, TIMEOUT) as response:
        tls["token"] = json.load(response)["token"]
    with Client(secure.endpoints, **tls) as client:
        client.put("/app/token", 1)
        with pytest.raises(caucus.PermissionDeniedError):
            client.get("/other")


def test_a_rate_limit_delays_requests(secure: Cluster, tls: ClientOptions) -> None:
    tls |= {"user": "guest", "password": PASSWORD}
    with Client(secure.endpoints, **tls) as client:
        started = time.monotonic()
        assert [client.increment("/app/limited") for _ in range(4)] == [1, 2, 3, 4]
        assert time.monotonic() - started >= 0.9
