"""Records the names of the commands, subcommands and options that real servers list in COMMAND DOCS.

    python3 -m tests.compat.record_commands REDIS_HOST:PORT VALKEY_HOST:PORT > tests/vectors/commands.txt

A test compares them with the command table and with docs/reference/redis.md, so it needs no server.
"""

import argparse
from typing import Any

from tests.harness.resp import Answer, Connection


def plain(answer: Answer) -> Any:
    parts = [plain(part) for part in answer.parts]
    return dict(zip(parts[::2], parts[1::2])) if answer.kind == b"%" else parts if answer.text is None else answer.text.decode()


def tokens(entry: object) -> set[str]:
    """The tokens of a command or an argument, at any depth."""
    if not isinstance(entry, dict):
        return set()
    own = {str(entry["token"]).upper()} if entry.get("token") else set()
    return own.union(*map(tokens, entry.get("arguments", [])))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("servers", nargs="+", metavar="HOST:PORT")
    commands: dict[str, set[str]] = {}
    print("# Written by tests/compat/record_commands.py: each command with its options, in any of these servers.")
    for address in parser.parse_args().servers:
        host, port = address.rsplit(":", 1)
        hello, docs = map(plain, Connection(int(port), host).pipeline(["hello 3", "command docs"]))
        if not isinstance(hello, dict):
            raise SystemExit(f"{address} answers HELLO with {hello}")
        print(f"# {hello['server']} {hello['version']}")
        for name, entry in [*docs.items(), *(inner for outer in docs.values() for inner in outer.get("subcommands", {}).items())]:
            commands.setdefault(name.lower(), set()).update(tokens(entry))
    for name, options in sorted(commands.items()):
        print(name, *sorted(options))


if __name__ == "__main__":
    main()
