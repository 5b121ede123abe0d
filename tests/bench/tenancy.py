"""Users and limits for the benchmarks of a shared cluster."""

import re

from lib.pyharness import manual
from lib.pyharness.cluster import Cluster

GUIDE = "docs/operate/sharing.md"
# The limits of the guide's role for tenants, by their option of `caucus role set`.
ALLOWANCE = {name: int(value) for name, value in re.findall(r"--(\S+) (\d+)", manual.block(GUIDE, "Preparing the cluster"))}
PASSWORD = "benchmark-password"


def add_user(cluster: Cluster, name: str, prefix: str, limits: dict[str, int]) -> None:
    cluster.command("role", "set", name, "--readwrite", prefix, *(f"--{key}={value}" for key, value in limits.items()))
    cluster.command("user", "set", name, "--roles", name, "--new-password", PASSWORD)


def enable_authentication(cluster: Cluster) -> None:
    cluster.command("user", "set", "root", "--roles", "root", "--new-password", PASSWORD)
    cluster.command("auth", "enable")


def sign_in(cluster: Cluster, name: str) -> dict[str, str]:
    """Returns the headers of a user's requests."""
    token = cluster.request("/v3/auth/authenticate", {"name": name, "password": PASSWORD})["token"]
    return {"authorization": f"Bearer {token}"}
