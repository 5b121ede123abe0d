"""Users and limits for the benchmarks of a shared cluster."""

from harness.cluster import Cluster
from harness.machine import MEBIBYTE

# The options of `caucus role set` for one Kubernetes control plane of about 100 nodes, as the guide recommends them.
ALLOWANCE = {"bytes-per-s": 4 * MEBIBYTE, "scanned-bytes-per-s": 4 * MEBIBYTE, "expensive-requests": 1, "connections": 500}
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
