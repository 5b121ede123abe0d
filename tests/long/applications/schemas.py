"""Sets each JSON Schema of a directory, and reports the accepted share and the cause of each refusal.

DIR is, for example, `src/schemas/json` in a checkout of SchemaStore. A schema is self-contained if all of its references stay
in its file or name a draft's metaschema. The run fails if less than 95 % of those are accepted. `--examples` also validates
the JSON files in EXAMPLES/NAME/ against the schema NAME.json, and lists those that are rejected.
"""

import argparse
import collections
import json
import pathlib
import subprocess
import time
import urllib.parse
from collections.abc import Iterator

from lib.pyharness import cli
from lib.pyharness.cluster import ALL_ROLES, Cluster

SHARE_MIN = 0.95
COMMAND_TIMEOUT_S = 60
PATH = "schemas/value"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("directory", type=pathlib.Path, metavar="DIR", help="a directory of *.json schemas")
    parser.add_argument("--examples", type=pathlib.Path, help="a directory of valid values, such as SchemaStore's `src/test`")


def uris(value: object, base: str) -> Iterator[tuple[str, str]]:
    """Yields each identifier and reference with its keyword, as an absolute URI without a fragment."""
    if isinstance(value, dict):
        for keyword in ("$id", "id", "$ref"):
            if isinstance(value.get(keyword), str) and not value[keyword].startswith("#"):
                uri = urllib.parse.urljoin(base, value[keyword]).partition("#")[0]
                base = base if keyword == "$ref" else uri
                yield keyword, uri
        value = list(value.values())
    if isinstance(value, list):
        for member in value:
            yield from uris(member, base)


def is_self_contained(file: pathlib.Path) -> bool:
    try:
        found = set(uris(json.loads(file.read_bytes()), file.resolve().as_uri()))
    except ValueError:
        return True
    declared = {uri for keyword, uri in found if keyword != "$ref"}
    return all(uri in declared or "//json-schema.org/draft" in uri for _, uri in found)


def refusal(cluster: Cluster, *arguments: object) -> str | None:
    """Runs `caucus config schema`, and returns its error."""
    done = subprocess.run(cluster.command_line("config", "schema", *arguments), stdin=subprocess.DEVNULL,
                          capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False)
    # Notices about included files precede the error.
    return done.stderr.strip().rpartition("\n")[2][:400] if done.returncode else None


def run(options: argparse.Namespace) -> int:
    files = sorted(options.directory.glob("*.json"))
    if not files:
        raise cli.UsageError(f"{options.directory} has no *.json files")
    totals: collections.Counter[str] = collections.Counter()
    accepted: collections.Counter[str] = collections.Counter()
    slowest = (0.0, "")

    def count(kind: str, name: str, why: str | None) -> None:
        totals[kind] += 1
        accepted[kind] += why is None
        if why is not None:
            print(f"refused ({kind}) {name}: {why}", flush=True)

    with cli.scratch(options) as scratch, Cluster("schemas", scratch / "data", options.caucus, roles=[ALL_ROLES]) as cluster:
        for file in files:
            begin = time.monotonic()
            why = refusal(cluster, "set", PATH, file)
            count("self-contained" if is_self_contained(file) else "with other files", file.name, why)
            if why is not None:
                continue
            slowest = max(slowest, (time.monotonic() - begin, file.name))
            for example in sorted((options.examples / file.stem).glob("*.json")) if options.examples else []:
                why = refusal(cluster, "check", PATH, "--file", example, "--content-type", "application/json")
                count("examples", f"{file.stem}/{example.name}", why)
    for kind, total in totals.items():
        print(f"{kind}: {accepted[kind]} of {total} accepted ({100 * accepted[kind] / total:.1f} %)")
    print(f"slowest accepted schema: {slowest[1]}, {slowest[0]:.2f} s")
    return int(accepted["self-contained"] < SHARE_MIN * totals["self-contained"])
