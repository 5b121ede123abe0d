"""Validates the endpoints, the credentials and the TLS files of a client."""

import base64
import logging
import os
import re
import ssl
import time
from collections.abc import Sequence

from yarl import URL

from caucus._encoding import key_bytes

FilePath = str | os.PathLike[str]

_CHECK_INTERVAL = 1.0
"""The minimum seconds between checks of the TLS files."""


def parse_endpoints(endpoints: str | Sequence[str], default_scheme: str) -> list[str]:
    """Returns `SCHEME://HOST:PORT` for each endpoint. An error never contains credentials."""
    given = [text.strip() for text in (endpoints if isinstance(endpoints, str) else ",".join(endpoints)).split(",")]
    if any("@" in text for text in given):
        raise ValueError("an endpoint must not contain credentials; pass `user` and `password`")
    bases = [_base(text if "://" in text else f"{default_scheme}://{text}") for text in given if text]
    if not bases:
        raise ValueError("at least one endpoint is required")
    if default_scheme == "https" and any(base.startswith("http:") for base in bases):
        raise ValueError("`ca`, `cert` and `key` require https:// endpoints")
    return bases


def _base(text: str) -> str:
    message = f"the endpoint {text!r} is not http://HOST:PORT or https://HOST:PORT"
    try:
        url = URL(text)
    except ValueError as error:
        raise ValueError(message) from error
    if url.scheme not in ("http", "https") or not url.host or url.path_qs != "/":
        raise ValueError(message)
    return str(url.origin())


def authorization(user: str | None, password: str | None, token: str | None) -> dict[str, str]:
    if (user is None) != (password is None) or (user is not None and token is not None):
        raise ValueError("pass either `user` and `password`, or `token`")
    if user is not None and ":" in user:
        logging.getLogger("caucus").warning("`user` contains a colon, so the server reads the rest as part of the password")
    if user is not None:
        return {"Authorization": "Basic " + base64.b64encode(key_bytes(f"{user}:{password}")).decode()}
    if token is not None and not re.fullmatch(r"\s*[!-~]+\s*", token):
        raise ValueError("`token` must be one word of ASCII characters, without the prefix `Bearer`")
    return {} if token is None else {"Authorization": f"Bearer {token.strip()}"}


class TlsFiles:
    """The CA file and the client certificate, which are reloaded when they change."""

    def __init__(self, ca: FilePath | None, cert: FilePath | None, key: FilePath | None) -> None:
        if cert is None and key is not None:
            raise ValueError("`key` requires `cert`")
        self._files = [None if path is None else os.path.abspath(path) for path in (ca, cert, key)]
        # The stamps precede the read, so that a concurrent change causes a reload.
        self._loaded = self._seen = self._stamps()
        self._context = self._load()
        self._checked_at = time.monotonic()
        # A second read of a pipe would wait for another writer.
        self._can_reload = all(os.path.isfile(path) for path in self._files if path)

    def context(self) -> ssl.SSLContext:
        # gevent replaces the class, and aiohttp verifies no certificate if the context is an instance of the former class.
        if not isinstance(self._context, ssl.SSLContext):
            self._context = self._load()
        if self._can_reload and time.monotonic() - self._checked_at >= _CHECK_INTERVAL:
            self._checked_at = time.monotonic()
            self._reload()
        return self._context

    def _reload(self) -> None:
        stamps = self._stamps()
        try:
            if stamps != self._loaded:
                self._context, self._loaded = self._load(), stamps
        except ValueError as error:
            # Only one of the files may have been replaced so far. The next check tries again.
            if stamps != self._seen:
                logging.getLogger("caucus").warning("%s; keeping the current certificates", error)
        self._seen = stamps

    def _stamps(self) -> list[tuple[int, int, int]]:
        try:
            found = [os.stat(path) for path in self._files if path]
        except OSError:
            return []
        return [(file.st_ino, file.st_mtime_ns, file.st_size) for file in found]

    def _load(self) -> ssl.SSLContext:
        ca, cert, key = self._files
        try:
            context = ssl.create_default_context(cafile=ca)
            # Python's strict mode rejects a CA without a key usage, which OpenSSL creates by default and the nodes accept.
            context.verify_flags &= ~ssl.VERIFY_X509_STRICT
            if cert is not None:
                # Without a password, OpenSSL would prompt on the terminal for an encrypted key.
                context.load_cert_chain(cert, key, password="")
        except OSError as error:
            raise ValueError(f"failed to load the TLS files (ca={ca}, cert={cert}, key={key}): {error}") from error
        return context
