"""The users of the test. Each has a statement of what he may reach, written by hand from the manual."""

from dataclasses import dataclass

DATABASES = frozenset(str(number) for number in range(16) if number != 9)
# A place is a database or a namespace. Database 9 is the namespace likes.
POLICIES = {"default": "newest", "carts": "newest", "likes": "crdt", "notes": "merge:first", "acme": "strict", "shop": "strict"}
EVERYWHERE = DATABASES | frozenset(POLICIES)
NOWHERE: frozenset[str] = frozenset()


@dataclass(frozen=True)
class User:
    """`reads` and `writes` are places, and hold for the keys that begin with `prefix`.

    `sees` and `changes` name what is no key. `counts` are the figures of the whole node. `feed` stands for the changes and backups of the
    places that he reads. The other names are parts of the dump. `uses` says which of `select`, `transaction` and `script` he may use.
    """

    name: str
    rules: str
    reads: frozenset[str] = NOWHERE
    writes: frozenset[str] = NOWHERE
    prefix: str = ""
    sees: tuple[str, ...] = ()
    changes: tuple[str, ...] = ()
    uses: tuple[str, ...] = ()

    def may_read(self, place: str, key: str) -> bool:
        return place in self.reads and key.startswith(self.prefix)

    def may_write(self, place: str, key: str) -> bool:
        return place in self.writes and key.startswith(self.prefix)


ACME, SHOP, CARTS = frozenset(["acme"]), frozenset(["shop"]), frozenset(["carts"])
ALL = ("select", "transaction", "script")
BACKUP = ("counts", "feed", "settings")
NEW = ("new libraries",)

USERS = [
    User("cart", "~cart:* +@read +@write", EVERYWHERE, EVERYWHERE, "cart:", changes=NEW),
    User("app", "~cart:* &* +@all -@admin", EVERYWHERE, EVERYWHERE, "cart:", ("counts", "libraries"), NEW, ALL),
    User("reader", "~* +@read", EVERYWHERE, sees=("feed",)),
    User("writer", "%W~* +@write", writes=EVERYWHERE, changes=("libraries", *NEW)),
    User("acme", "ns:acme ~* &* +@all", ACME, ACME, sees=("counts", "settings"), uses=ALL),
    User("shop", "ns:shop ~* +@read +@write", SHOP, SHOP),
    User("team", "databases role:backup ~* +@write +@transaction", DATABASES, DATABASES, "", (*BACKUP, "libraries"), NEW, ALL),
    User("archiver", "role:backup ns:carts", CARTS, sees=BACKUP, changes=("sinks of carts",), uses=("select", "script")),
    User("monitor", "role:monitor", sees=("counts",)),
]
