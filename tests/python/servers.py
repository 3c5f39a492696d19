"""The nodes that the tests share."""

import unittest
from functools import cache

import ringkv

from tests.harness.nodes import Node, await_whole, cluster
from tests.harness.processes import CPUS, PATIENCE_S


def address(node: Node) -> str:
    return f"{node.host}:{node.port}"


def new_node(*flags: object) -> Node:
    return Node("--cores", CPUS[0], "--memory", "64MiB", "--spin-us", 0, "--vnodes", 16, *flags).ready()


@cache
def three_nodes() -> list[Node]:
    await_whole(nodes := cluster(3, "--vnodes", 16))
    return nodes


class AtCluster(unittest.TestCase):
    def setUp(self) -> None:
        self.address = address(three_nodes()[0])
        self.client = self.enterContext(ringkv.Client(self.address, timeout=PATIENCE_S))

    def new_namespace(self, policy: str = "newest") -> ringkv.Client:
        self.client.create_namespace(name := self._testMethodName[:64], policy=policy, default_level=None if policy == "strict" else "all")
        return self.client.namespace(name)
