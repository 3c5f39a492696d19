"""Shapes of data for tests/compat/redis_programs.py: long equal prefixes, lengths around ringkv's bounds, many members, equal scores.

The plain words of a seed keep its commands colliding. A shape turns each into a longer one, the same one each time.
"""

import random

# Bounds of src/base/limits.rs, of the trees in src/command/, and of Redis's own short forms.
SMALL_BOUNDS = [22, 64, 128, 256, 448, 512, 640, 896, 1024, 2048, 3584, 4096]
LARGE_BOUNDS = [16_378, 16_384, 32_768, 65_536]
ELEMENT_BYTES_MAX = 1 << 20
KEY_BYTES_MAX = 32_768
# Names of groups and consumers share 64 KiB.
NAME_BYTES_MAX = 1024
# A transaction that takes long and writes more than 4 MiB goes past the memtable.
BALLAST = [(b"SET", b"ballast", b"b" * 4_200_000), (b"EXISTS", *[b"ballast"] * 20)]


class Shape:
    """The shape of one seed."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(f"shape {seed}")
        size = self.random.choices(["small", "large", "largest"], [24, 7, 1])[0]
        bounds = {"small": SMALL_BOUNDS, "large": LARGE_BOUNDS, "largest": [ELEMENT_BYTES_MAX]}[size]
        self.bounds = [self.random.choice(bounds), self.random.choice(SMALL_BOUNDS)]
        self.filler = self.random.choice([b"p", b"p", b"\x00", b"\xff"])
        # Different members, and how many a command may name.
        self.members = self.random.choice([8, 60, 400] if size == "small" else [4, 20] if size == "large" else [4])
        self.has_one_score = self.random.random() < 0.5
        self.has_long_keys = self.random.random() < 0.2
        self.ballast_left = self.random.choice([0, 0, 0, 2])
        self.words: dict[bytes, bytes] = {}

    def word(self, plain: bytes) -> bytes:
        """Most words get a prefix, which makes them about as long as a bound."""
        if plain not in self.words:
            bound = self.random.choices([*self.bounds, 0], [6, 2, 1])[0]
            length = min(bound + self.random.choice([0, 0, 1, -1, self.random.randint(-24, 4)]), ELEMENT_BYTES_MAX)
            self.words[plain] = plain.rjust(length, self.filler)
        return self.words[plain]

    def shaped(self, kind: str, plain: bytes) -> bytes:
        """What stands in the place of a word of this kind."""
        match kind:
            case "member" if self.random.random() < 1 - 4 / self.members:
                return self.word(b"m%d" % self.random.randrange(self.members))
            case "member" | "value" if self.random.random() < 0.8:
                return self.word(plain)
            case "group" | "consumer":
                return plain.rjust(min(self.bounds[1], NAME_BYTES_MAX), b"n")
            case "lex" if plain[:1] in (b"[", b"("):
                return plain[:1] + self.shaped("member", plain[1:])
            case "score" if self.has_one_score and self.random.random() < 0.9:
                return b"1"
        return plain

    def repeats(self, usual: int) -> int:
        """How often the words are repeated that a command may have many of."""
        return self.random.randint(usual, max(usual, self.members)) if self.random.random() < 0.25 else usual

    def takes_ballast(self) -> bool:
        """Whether the transaction that begins now goes past the memtable."""
        self.ballast_left -= 1
        return self.ballast_left >= 0
