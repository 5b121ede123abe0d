"""The command line of the runners: common options, subcommands and exit codes.

A subcommand is a module. Its docstring is its help, `add_arguments(parser)` declares its own options, and `run(options)`
returns its exit code. The binary is optional if the module defines `WITHOUT_BINARY`, the help text for that case.
"""

import argparse
import contextlib
import os
import pathlib
import signal
import subprocess
import sys
import tempfile
import traceback
from collections.abc import Callable, Iterable, Iterator, Sequence
from types import ModuleType
from typing import NoReturn

from lib.pyharness.exits import UnexpectedExit
from lib.pyharness.programs import ROOT
from lib.pyharness.system import REQUEST_ERRORS, Failed


class UsageError(Exception):
    """The options contradict each other."""


def executable(text: str) -> pathlib.Path:
    """The argparse type of a binary. The path is absolute, because servers run in their own directories."""
    path = pathlib.Path(text).resolve()
    if not (path.is_file() and os.access(path, os.X_OK)):
        raise argparse.ArgumentTypeError(f"{text} is not an executable file")
    return path


def positive(text: str) -> int:
    """The argparse type of a count."""
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text} is not a positive integer")
    return int(text)


def add_selection(parser: argparse.ArgumentParser, option: str, choices: Iterable[str], default: Sequence[str] = ()) -> None:
    """Adds an option whose value is a comma-separated list. Without a `default`, all choices are selected."""
    known = list(choices)

    def selection(text: str) -> list[str]:
        if unknown := [name for name in text.split(",") if name not in known]:
            raise argparse.ArgumentTypeError(f"unknown name {unknown[0]!r}; choose from {', '.join(known)}")
        return list(dict.fromkeys(text.split(",")))

    parser.add_argument(option, type=selection, default=list(default or known),
                        help=f"a comma-separated selection of {', '.join(known)} [{','.join(default) or 'all'}]")


def add_settings(parser: argparse.ArgumentParser, nodes: str) -> None:
    def setting(text: str) -> str:
        if "=" not in text:
            raise ValueError(text)
        return text

    parser.add_argument("--set", action="append", default=[], type=setting, metavar="KEY=VALUE",
                        help=f"a setting of {nodes} (may be repeated)")


def add_binary(parser: argparse.ArgumentParser, if_absent: str = "") -> None:
    parser.add_argument("caucus", type=executable, metavar="CAUCUS", nargs="?" if if_absent else None,
                        help=f"the binary under test; {if_absent}" if if_absent else "the binary under test")


def new_parser(description: str | None) -> argparse.ArgumentParser:
    return argparse.ArgumentParser(sys.argv[0], description=description, formatter_class=argparse.RawDescriptionHelpFormatter)


@contextlib.contextmanager
def scratch(options: argparse.Namespace) -> Iterator[pathlib.Path]:
    """Provides a subcommand with a temporary directory in `--data-dir`."""
    options.data_dir.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=f"{options.subcommand}-", dir=options.data_dir.resolve()) as directory:
        yield pathlib.Path(directory)


def dispatch(description: str | None, modules: dict[str, ModuleType], data_dir: str, error_code: int) -> NoReturn:
    """Runs the subcommand that the arguments select. `data_dir` is the default of `--data-dir`, relative to the checkout."""
    parser = new_parser(description)
    subcommands = parser.add_subparsers(dest="subcommand", metavar="NAME", required=True)
    for name, module in modules.items():
        assert module.__doc__
        own = subcommands.add_parser(name, help=module.__doc__.splitlines()[0], description=module.__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
        add_binary(own, getattr(module, "WITHOUT_BINARY", ""))
        own.add_argument("--data-dir", type=pathlib.Path, default=ROOT / data_dir, metavar="DIR",
                         help=f"a directory on a disk, for the nodes' data [{data_dir}]")
        module.add_arguments(own)
    options = parser.parse_args()
    execute(subcommands.choices[options.subcommand], options, modules[options.subcommand].run, error_code)


def execute(parser: argparse.ArgumentParser, options: argparse.Namespace, run: Callable[[argparse.Namespace], int],
            error_code: int = 1) -> NoReturn:
    """Exits with the result of `run`. An error or SIGTERM unwinds the stack, which stops all servers."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(error_code))
    try:
        sys.exit(run(options))
    except UsageError as error:
        parser.error(str(error))
    except (Failed, UnexpectedExit, subprocess.SubprocessError, *REQUEST_ERRORS) as error:
        print(f"{parser.prog}: error: {error}", file=sys.stderr)
    except Exception:  # noqa: BLE001 - Python's own exit code, 1, would mean a missed target
        traceback.print_exc()
    sys.exit(error_code)
