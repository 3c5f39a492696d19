"""Records the names of the commands, subcommands and options that real servers list in COMMAND DOCS.

    python3 tests/compat/record_commands.py REDIS_HOST:PORT VALKEY_HOST:PORT > tests/vectors/commands.txt

A test compares them with the command table and with docs/reference/redis.md, so it needs no server.
"""

from __future__ import annotations

import argparse

from redis_commands import ask, documents, plain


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
        hello = plain(ask(address, "HELLO", "3"))
        if not isinstance(hello, dict):
            raise SystemExit(f"{address} answers HELLO with {hello}")
        print(f"# {hello['server']} {hello['version']}")
        for name, entry in documents(plain(ask(address, "COMMAND", "DOCS"))).items():
            commands.setdefault(name.lower(), set()).update(tokens(entry))
    for name, options in sorted(commands.items()):
        print(name, *sorted(options))


if __name__ == "__main__":
    main()
