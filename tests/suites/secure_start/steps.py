"""The life of a cluster from `caucus init`, and the checks after each step."""

import json
import shutil
import signal

from lib.pyharness import manual
from lib.pyharness.machine import note
from lib.pyharness.site import ZOOKEEPER_PORT, Machine, Site
from lib.pyharness.system import Failed
from suites.secure_start import outsiders
from suites.secure_start.clients import Client, expect
from suites.secure_start.probes import CLIENT_PROBES, ZOOKEEPER_PROBES, Probing, check_closed, check_control
from suites.secure_start.rotation import rotate

# Three initial nodes, one that joins, and three outsiders.
MACHINES = 7
COMMANDS_MAX = 7


def start_cluster(site: Site) -> None:
    """Runs the manual's commands, which must create a cluster on the first three machines."""
    commands = manual.block("docs/operate/deployment.md", "Package").splitlines()
    if len(commands) > COMMANDS_MAX:
        raise Failed(f"the manual needs {len(commands)} commands to start a cluster")
    hosts = {f"root@{machine.address}": machine for machine in site.machines}
    for command in commands:
        match command.split():
            case ["caucus", *arguments]:
                site.caucus(" ".join(arguments))
            case ["scp", name, target] if target.endswith(":/etc/caucus/"):
                site.copy(name, hosts[target.partition(":")[0]])
            case ["ssh", host, "systemctl", "enable", "--now", "--no-block", "caucus"]:
                site.launch(hosts[host])
            case _:
                raise Failed(f"the test cannot run the manual's command `{command}`")
    site.await_ready(*site.machines[:3])


def check_members(site: Site, machines: list[Machine]) -> None:
    addresses = [node["peer_address"].partition(":")[0] for node in json.loads(site.caucus("node list -o json"))]
    expect("the nodes", addresses, [machine.address for machine in machines])


def start_under_probes(site: Site) -> None:
    initial, (without_file, other_file, _) = site.machines[:3], site.machines[4:]
    # ZooKeeper's port is optional, so it needs the only setting of the test.
    initial[2].environment["CAUCUS_LISTEN_ZOOKEEPER"] = f"{initial[2].address}:{ZOOKEEPER_PORT}"
    outsiders.join_without_file(site, without_file, initial)
    outsiders.join_with_other_file(site, other_file, initial)
    with Probing([*((machine, CLIENT_PROBES) for machine in initial), (initial[2], ZOOKEEPER_PROBES)]) as probing:
        start_cluster(site)
        probing.finish()
    for machine in (without_file, other_file):
        outsiders.await_refusal(site, machine)
    expect("the mode of the secret file", (site.home / "cluster.secret").stat().st_mode & 0o777, 0o600)
    expect("the users", [user["name"] for user in json.loads(site.caucus("user list -o json"))], ["root"])
    expect("the keys", site.caucus("kv list / -o json").count("probe"), 0)
    check_members(site, initial)


def add_application(site: Site) -> Client:
    initial, outsider = site.machines[:3], site.machines[-1]
    site.caucus("credentials app --readwrite /app/ --dir app")
    outsiders.join_as_application(site, outsider, initial, "app")
    application = Client.with_certificate(site.home / "app")
    for machine in initial:
        outsiders.check_handshakes(site, machine, "app")
        with application.connect(machine) as connection:
            connection.call("PUT /v1/kv//app/greeting", "hello")
        for request, body in (("PUT /v1/kv//other/key", 1), ("GET /v1/users", None), ("PUT /v1/auth", {"enabled": False})):
            with application.connect(machine) as connection:
                expect(f"the status of the application's {request}", connection.ask(request, body).status, 403)
    # Without the operator's context, only the file `env` can supply the endpoints and the credentials.
    script = 'set -a && . app/env && cd / && exec "$0" kv get /app/greeting'
    done = site.attempt(["sh", "-c", script, str(site.binary)], {"HOME": str(site.home / "app")})
    if done.returncode or "hello" not in done.stdout:
        raise Failed(f"a command with the variables of app/env fails: {done.stdout}{done.stderr}")
    outsiders.await_refusal(site, outsider)
    return application


def join_fourth_node(site: Site) -> None:
    fourth = site.machines[3]
    site.copy("cluster.secret", fourth)
    with Probing([(fourth, CLIENT_PROBES)]) as probing:
        site.launch(fourth, ["join", "--secret", "/etc/caucus/cluster.secret"])
        site.await_ready(fourth)
        probing.finish()
    check_members(site, site.machines[:4])


def check_probes(site: Site) -> None:
    """The control changes the users, so it comes last."""
    site.caucus("credentials admin --duty admin --readwrite / --dir admin")
    machine, probes = site.machines[2], CLIENT_PROBES | ZOOKEEPER_PROBES
    site.caucus("user set admin --roles root")
    check_control(Client.with_certificate(site.home / "admin"), machine, probes)
    check_closed(machine, probes)


def lose_directories(site: Site) -> None:
    """A missing mount leaves each node with an empty directory."""
    initial = site.machines[:3]
    for machine in site.machines[:4]:
        site.halt(machine, signal.SIGINT)
    for machine in initial:
        machine.data.rename(machine.root / "unmounted")
        machine.data.mkdir()
        site.launch(machine)
    for machine in initial:
        if "/var/lib/caucus" not in (error := site.await_exit(machine)).splitlines()[-1]:
            raise Failed(f"the refusal on {machine.name} does not name the empty directory:\n{error}")
    for machine in initial:
        shutil.rmtree(machine.data)
        (machine.root / "unmounted").rename(machine.data)
        site.launch(machine)
    site.await_ready(*initial)
    expect("the key after the mounts are back", "hello" in site.caucus("kv get /app/greeting"), True)


def run_steps(site: Site) -> None:
    start_under_probes(site)
    note("three nodes have started, and have served no request without credentials")
    application = add_application(site)
    note("an application has access to its keys, and to nothing else")
    join_fourth_node(site)
    note("a fourth node has joined")
    rotate(site, site.machines[:4], application)
    note("the secret is rotated, and the old credentials have lost their connections")
    check_probes(site)
    lose_directories(site)
    note("empty nodes refuse to create a second cluster")
