"""The rotation of the secret under load."""

import contextlib
import functools
import shutil
import ssl

from lib.pyharness.site import Machine, Site
from lib.pyharness.system import REQUEST_ERRORS, Failed, await_condition
from suites.secure_start.clients import Client, Connection, Load

RELOADED_WITHIN_S = 30
RENEWAL = "credentials app --dir renewed"
READ = "GET /v1/kv?prefix=/app/"


def is_served(client: Client, machine: Machine) -> bool:
    try:
        with client.connect(machine) as connection:
            return connection.ask(READ).status == 200
    except REQUEST_ERRORS:
        return False


def is_closed(connection: Connection) -> bool:
    """Whether the node has closed a connection, on which it may still have sent data."""
    connection.sock.settimeout(0.05)
    try:
        while connection.sock.recv(1 << 16):
            pass
    except TimeoutError:
        return False
    except ConnectionError, ssl.SSLError:
        pass
    return True


def expect_failure(site: Site, arguments: str, why: str) -> str:
    done = site.attempt([str(site.binary), *arguments.split()])
    if done.returncode <= 0:
        raise Failed(f"`caucus {arguments}` exited with {done.returncode} although {why}")
    return done.stdout + done.stderr


def distribute_new_cas(site: Site, machines: list[Machine], loads: list[Load]) -> None:
    """Copies the file to one node after the other. Only a node that has reloaded it is signed by the new CA."""
    verifier = Client(ssl.create_default_context(cadata=site.caucus("secret ca")))

    def has_reloaded(machine: Machine) -> bool:
        with contextlib.suppress(ssl.SSLCertVerificationError), verifier.connect(machine):
            return True
        return False

    for machine in machines:
        if has_reloaded(machine):
            raise Failed(f"{machine.name} is signed by the new CA before it has the file")
        site.copy("cluster.secret", machine)
        await_condition(f"reload on {machine.name}", functools.partial(has_reloaded, machine), RELOADED_WITHIN_S, 0.1)
        for load in loads:
            load.await_progress()


def rotate(site: Site, machines: list[Machine], old: Client) -> None:
    shutil.copy(site.home / "cluster.secret", site.home / "old.secret")
    with contextlib.ExitStack() as stack:
        old_load = stack.enter_context(Load("old-credentials", old, machines))
        old_load.await_progress()
        site.caucus("secret rotate")
        distribute_new_cas(site, machines[:-1], [old_load])
        for premature in (RENEWAL, "secret finish"):
            if machines[-1].address not in (error := expect_failure(site, premature, "a node lacks the new file")):
                raise Failed(f"`caucus {premature}` does not name the node that lacks the new file: {error}")
        distribute_new_cas(site, machines[-1:], [old_load])
        site.caucus("secret status --wait")

        site.caucus(RENEWAL)
        new_load = stack.enter_context(Load("new-credentials", Client.with_certificate(site.home / "renewed"), machines))
        new_load.await_progress()
        site.caucus("user list --secret old.secret")

        site.caucus("secret finish")
        print(old_load.finish(), flush=True)
        for machine in machines:
            idle, watching = (stack.enter_context(old.connect(machine)) for _ in range(2))
            idle.call(READ)
            watch = stack.enter_context(watching.ask("GET /v1/watch?prefix=/app/quiet/"))
            if watch.status != 200 or is_closed(idle):
                raise Failed(f"{machine.name} refuses the old credentials before it has the final file")
            site.copy("cluster.secret", machine)
            for what, connection in (("an idle connection", idle), ("a watch", watching)):
                await_condition(f"end of {what} on {machine.name}", functools.partial(is_closed, connection),
                                RELOADED_WITHIN_S, 0.05)
            # This client accepts any server, so that the refusal is the node's.
            if is_served(Client.with_certificate(site.home / "app", verifies=False), machine):
                raise Failed(f"{machine.name} accepts the old certificate after the rotation")
            new_load.await_progress()
        expect_failure(site, "user list --secret old.secret --timeout 1s", "the rotation is finished")
        site.caucus("secret status --wait")
        site.caucus("cluster status --wait")
        print(new_load.finish(), flush=True)
