"""`ringkv mirror` and `ringkv feed` between lone nodes on loopback."""

import json
import random
from pathlib import Path

from tests.harness.nodes import Node
from tests.harness.peers import redis_server
from tests.harness.processes import CPUS, Process, attempt, built, new_path, options, output, run_test, wait_for
from tests.harness.regions import Region
from tests.harness.resp import Connection


def lone(*flags: object, cores: int = 2) -> tuple[Region, Connection]:
    node = Node("--memory", "512MiB", "--spin-us", 0, "--cores", ",".join(map(str, CPUS[:cores])), *flags).ready()
    return Region([node]), node.redis()


def refuses(region: Region, line: str, code: int, why: str) -> None:
    ended = attempt(*region.command(*line.split()))
    assert ended.returncode == code and why in ended.stderr, ended


def data() -> None:
    """Long values, strict namespaces and functions come with the base and with the feed, in both directions."""
    (east, at_east), (west, at_west) = lone("--memory", "2GiB"), lone("--memory", "2GiB")
    value = random.Random(1).randbytes(50_000_000)

    def write(region: Region, client: Connection, name: str) -> None:
        client.call(["set", name, value])
        client.call(["mset", *(f"{name}:{at}" for at in range(200))])
        client.call(["function", "load", f"#!lua name={name}\nredis.register_function('{name}', function() return 7 end)"])
        region.run("ns", "create", name, "--strict", "--ttl", "1h")
        region.run("put", "key", name, "--namespace", name)

    def check(region: Region, client: Connection, names: list[str]) -> None:
        assert int(client.call("dbsize")) == 101 * len(names)
        for name in names:
            assert client.call(["get", name]) == value and client.call(f"fcall {name} 0") == b"7"
            assert region.run("get", "key", "--namespace", name) == name
        listed = json.loads(region.run("ns", "list", "--json"))["namespaces"]
        assert {row["name"]: row["default_ttl_ms"] for row in listed if row["strict"]} == dict.fromkeys(names, 3_600_000)

    east.run("database", "spread", 0)
    write(east, at_east, "base")
    east.run("feed", "on")
    (follower := west.follow(east, "--name", "west")).await_line("taking a base")
    follower.kill()
    follower.spawn()
    follower.await_line("in sync")
    wait_for("both know the lag", lambda: all("mirror0" in json.loads(one.run("feed", "status", "--json")) for one in (east, west)))
    refuses(west, "put key 1 --namespace base", 1, "READONLY")
    write(east, at_east, "feed")
    west.run("mirror", "switch", east.seeds)
    check(west, at_west, ["base", "feed"])
    write(west, at_west, "back")
    east.run("mirror", "follow", west.seeds, "--once")
    east.run("mirror", "switch", west.seeds)
    check(east, at_east, ["base", "feed", "back"])
    follower.stop()


def refusals() -> None:
    """Nothing is deleted or fenced by mistake."""
    (east, at_east), (west, at_west) = lone(), lone(cores=1)
    follow, switch = f"mirror follow {east.seeds} --once", f"mirror switch {east.seeds}"
    refuses(west, follow, 1, "ringkv feed on")
    refuses(west, "mirror follow a:b", 2, "no address")
    refuses(west, "mirror promote", 1, "no mirror")
    east.run("feed", "on", "--keep", "2h")
    at_east.call("set east 1")
    at_west.call("set west 1")
    refuses(east, f"{follow} --replace", 2, "same cluster")
    refuses(east, f"mirror follow {west.seeds} --once --replace", 1, "is a source")
    refuses(east, "feed forget mirror nobody", 1, "no mirror")
    refuses(west, switch, 1, "mirror follow")
    refuses(west, follow, 2, "--replace")
    assert at_west.call("incr west") == b"2"
    west.run(*follow.split(), "--replace")
    east.run("feed", "off")
    at_east.call("incr east")
    east.run("feed", "on")
    refuses(west, switch, 1, "does not continue")
    refuses(west, follow, 2, "--replace")
    assert at_west.ask("mget east west").leaves() == [b"1"]
    west.run(*follow.split(), "--replace")
    assert at_west.call("get east") == b"2"
    at_east.call(f"feed fence {json.loads(east.run('feed', 'status', '--json'))['history']} 1")
    refuses(west, switch, 1, "another mirror")
    refuses(east, "mirror promote", 1, "--force")
    east.run("mirror", "promote", "--force")
    assert at_east.call("incr east") == b"3"


def secured(password: str, role: str) -> tuple[Region, Connection, Path, Path]:
    output(built(), "certs", "127.0.0.1", "--dir", certs := new_path("certs"))
    region, client = lone("--tls-dir", certs / "127.0.0.1", "--tls-plain", "local")
    (secret := new_path("secret")).write_text(password)
    for line in [f"mirror on >{password} role:{role}", "root on >root role:admin"]:
        client.call(f"acl setuser {line}")
    client.pipeline(["auth root root", "acl setuser default off"])
    return region, client, secret, certs / "127.0.0.1/ca.crt"


def users() -> None:
    """Each region has its own CA, and its own password for the follower."""
    (east, at_east, east_secret, east_ca), (west, at_west, west_secret, west_ca) = secured("e", "backup"), secured("w", "admin")
    for line in ["feed on", "set key 1", "acl setuser shop on >old ~cart:* +@read (+set ~a)", "config set slowlog-max-len 7"]:
        at_east.call(line)
    at_west.call("acl setuser local on >local")
    tls = ["--tls-ca", west_ca, "--source-tls-ca", east_ca]
    follow = ["mirror", "follow", east.seeds, "--once", "--user", "mirror", "--secret-file", west_secret, *tls]
    refuses(west, " ".join(map(str, follow)), 1, "at the other cluster")
    west.run(*follow, "--source-secret-file", east_secret, "--no-users", "--no-settings")
    assert not at_west.ask("acl getuser shop").parts and at_west.ask("config get slowlog-max-len").leaves()[1] != b"7"
    refuses(west, " ".join(map(str, [*follow, "--source-secret-file", east_secret])), 0, "local exists only at the mirror")
    assert at_west.ask("acl getuser shop") == at_east.ask("acl getuser shop")
    assert at_west.ask("config get slowlog-max-len").leaves()[1] == b"7"
    at_east.call("acl setuser shop resetpass >new")
    (root := new_path("secret")).write_text("root")
    west.run("mirror", "switch", east.seeds, "--user", "root", "--secret-file", root, *tls)
    assert [at_west.call(line) for line in ["auth shop new", "auth mirror w", "incr key"]] == [b"OK", b"OK", b"2"]


def imported() -> None:
    """An import into a source reaches its mirror."""
    (east, at_east), (west, at_west), redis = lone(), lone(), redis_server("--repl-diskless-sync-delay", 0)
    east.run("feed", "on")
    west.run("mirror", "follow", east.seeds, "--once")
    (at_redis := Connection(redis.port)).pipeline(["set text 1 ex 3600", "hset hash a 1", ["rpush", "list", *["x" * 100] * 50_000]])
    run = Process("import", built(), "import", "--follow", redis.target, "--port", east.nodes[0].redis_port)
    run.await_line("in sync")
    at_redis.pipeline(["incr text", "xadd stream * a 1", "pexpire hash 9000", "persist hash", "multi", "lpop list", "sadd set a", "exec"])
    run.stop()
    west.run("mirror", "follow", east.seeds, "--once")
    reads = ["dbsize", "get text", "pexpiretime text", "hgetall hash", "ttl hash", "llen list", "xrange stream - +", "smembers set"]
    assert at_redis.pipeline(reads) == at_east.pipeline(reads) == at_west.pipeline(reads)


def copies() -> None:
    """Killed and doubled copies add each change once, and do not copy each other."""
    region, client = lone()
    refuses(region, "feed copy orders", 1, "NOFEED")
    region.run("feed", "on")
    client.call("set order:early 1")
    refuses(region, "feed copy order:early", 1, "WRONGTYPE")
    refuses(region, "feed copy orders --after 99999999999999", 1, "future")
    words = ["feed", "copy", "--match", "order*", "orders"]
    runs = [Process("copy", *region.command(*words)) for _ in range(2)]
    for run in runs:
        run.await_line("copying")
    for run in runs * 2:
        client.pipeline([f"incr {name}:{at}" for at in range(500) for name in ("order", "cart")])
        run.kill()
        run.spawn()
    client.call(["set", "order:long", bytes(13 << 20)])
    region.run(*words, "--once")
    *entries, long = client.ask("xrange orders - +").parts
    assert len(entries) == 2000 and long.leaves()[1:4] == [b"commands", b"0", b"too_large"]
    first = entries[0].leaves()[0]
    assert client.ask(["xrange", "__feed__", first, first]).parts == (entries[0],)
    region.run("feed", "copy", "all", "--database", 1, "--after", 0, "--once")
    assert client.pipeline(["select 1", "xrange all - +"])[1].raw.count(b"XADD") == 0 and int(client.call("xlen all")) >= 4002


CASES = {case.__name__: case for case in (data, refusals, users, imported, copies)}

if __name__ == "__main__":
    parser = options(__doc__)
    parser.add_argument("case", choices=CASES)
    run_test(lambda given: CASES[given.case](), parser)
